//! What the errors of object stores mean, and how users are told of them.

use crate::error::Error;

/// Parts of errors, and what to do about each.
const ADVICE: [(&[&str], &str); 4] = [
    (
        &["InvalidObjectState", "BlobArchived"],
        "the file is in an archive: bring it back, and keep backups in a class that can be read at \
         once",
    ),
    (
        &["URL scheme is not allowed"],
        "for a store without TLS, set AWS_ALLOW_HTTP=true (or AZURE_ALLOW_HTTP, GOOGLE_ALLOW_HTTP)",
    ),
    (&["UnknownIssuer"], "name the file of the store's authority in SSL_CERT_FILE"),
    (&["x-amz-checksum-"], "for a bucket with object lock, set AWS_CHECKSUM_ALGORITHM=sha256"),
];

/// Returns an error with all its causes, of which the last one often says the most.
pub(crate) fn told(place: &str, error: &object_store::Error) -> Error {
    let mut what = without_details(&with_causes(error));
    if let Some((_, advice)) =
        ADVICE.iter().find(|(signs, _)| signs.iter().any(|sign| what.contains(sign)))
    {
        what = format!("{advice} ({what})");
    }
    Error::of_place(place.to_string(), what, error)
}

/// Returns true if a write may have failed only because it had a condition.
pub(crate) fn refuses_conditions(error: &object_store::Error) -> bool {
    let text = with_causes(error);
    matches!(error, object_store::Error::NotImplemented { .. })
        || ["status code: 501", "status code: 400"].iter().any(|status| text.contains(status))
}

fn with_causes(error: &object_store::Error) -> String {
    let mut what = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(error) = cause {
        let text = error.to_string();
        if !what.contains(&text) {
            what = format!("{what}: {text}");
        }
        cause = error.source();
    }
    what
}

/// Leaves only what explains an answer in XML. The rest may repeat the request, with its token.
fn without_details(text: &str) -> String {
    let Some((before, answer)) = text.split_once("<Error") else { return text.to_string() };
    let part = |name: &str| {
        let (_, rest) = answer.split_once(&format!("<{name}>"))?;
        rest.split(['<', '\n']).next()
    };
    let before = before.split("<?xml").next().unwrap_or_default();
    let parts =
        Vec::from_iter(["Code", "Message", "Endpoint", "Region"].into_iter().filter_map(part));
    format!("{}{}", before.trim_end_matches('\u{feff}'), parts.join(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(status: u16, code: &str) -> object_store::Error {
        let answer = format!(
            "status code: {status}: <?xml version=\"1.0\"?>\n<Error><Code>{code}</Code>\
             <Message>No.</Message><Token-0>secret</Token-0></Error>"
        );
        object_store::Error::Generic { store: "S3", source: answer.into() }
    }

    #[test]
    fn an_answer_is_told_with_advice_and_without_the_token() {
        let said = |status, code| told("b", &answered(status, code)).to_string();
        assert_eq!(
            said(400, "ExpiredToken"),
            "b: Generic S3 error: status code: 400: ExpiredToken: No."
        );
        assert!(said(403, "InvalidObjectState").starts_with("b: the file is in an archive"));
    }

    #[test]
    fn a_full_disk_is_told_apart() {
        let source = std::io::Error::from(std::io::ErrorKind::StorageFull).into();
        let full = object_store::Error::Generic { store: "LocalFileSystem", source };
        assert!(matches!(told("b", &full), Error::Full { .. }));
        assert!(matches!(told("b", &answered(500, "InternalError")), Error::Place { .. }));
    }

    #[test]
    fn a_lack_of_rights_is_no_lack_of_conditions() {
        assert!(refuses_conditions(&answered(501, "NotImplemented")));
        assert!(!refuses_conditions(&answered(403, "AccessDenied")));
    }
}
