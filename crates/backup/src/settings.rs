//! The settings of object stores, from the environment.
//!
//! The library of the stores panics at a value that it cannot put into a request.

use std::ffi::OsString;

use url::Url;

/// Beginnings of the variables, for each kind of store.
const AWS: &str = "AWS_";
const AZURE: &str = "AZURE_";
const GOOGLE: &str = "GOOGLE_";

/// The settings that are addresses.
const ADDRESSES: [&str; 5] =
    ["ENDPOINT", "ENDPOINT_URL", "ENDPOINT_URL_S3", "STORAGE_ENDPOINT", "BASE_URL"];

/// Those that become part of an address or a header.
const WORDS: [&str; 7] = [
    "ACCESS_KEY_ID",
    "DEFAULT_REGION",
    "REGION",
    "SESSION_TOKEN",
    "STORAGE_ACCOUNT_NAME",
    "STORAGE_TOKEN",
    "TOKEN",
];

/// Returns the variables for a store with a scheme, without the blanks and line ends that files of
/// secrets leave around them. An empty one is not set, but an empty address is refused, or the
/// backups would go to the library's own choice. The error never has a value in it.
pub(crate) fn read(
    scheme: &str,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, String> {
    let kinds: &[&str] = match scheme {
        "s3" | "s3a" => &[AWS],
        "gs" => &[GOOGLE],
        "https" => &[AWS, AZURE, GOOGLE],
        _ => &[AZURE],
    };
    let mut settings = Vec::new();
    for (name, value) in variables {
        let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else { continue };
        let value = value.trim();
        // Azure's services for containers tell a program its identity under this name.
        let is_azure = name == "IDENTITY_ENDPOINT" && kinds.contains(&AZURE);
        let name = if is_azure { "AZURE_IDENTITY_ENDPOINT" } else { name };
        let is_among = |all: &[&str]| setting_of(name, kinds).is_some_and(|it| all.contains(&it));
        let is_word = value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>".contains(&byte));
        let is_http = |url: Url| matches!(url.scheme(), "http" | "https");
        if is_among(&ADDRESSES) && !(is_word && Url::parse(value).is_ok_and(is_http)) {
            return Err(format!(
                "{name} is no address: write it as https://HOST:PORT, or unset it"
            ));
        }
        if is_among(&WORDS) && !is_word {
            return Err(format!("{name} has a blank, a quote or a wrong character: copy it again"));
        }
        if !value.is_empty() && setting_of(name, &[AWS, AZURE, GOOGLE]).is_some() {
            settings.push((name.to_string(), value.to_string()));
        }
    }
    Ok(settings)
}

/// Returns true if a variable has a setting, for any kind of store.
pub(crate) fn sets(name: &str, (setting, _): (&str, &str)) -> bool {
    setting_of(name, &[AWS, AZURE, GOOGLE]).is_some_and(|it| it.eq_ignore_ascii_case(setting))
}

fn setting_of<'n>(name: &'n str, kinds: &[&str]) -> Option<&'n str> {
    kinds.iter().find_map(|kind| name.strip_prefix(kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_trimmed_and_a_wrong_one_is_named() {
        let read = |name: &str, value: &str| {
            let settings = read("s3", [(name.into(), value.into())].into_iter());
            settings.map(|all| all.into_iter().map(|(_, value)| value).collect::<Vec<_>>())
        };
        assert_eq!(read("AWS_ACCESS_KEY_ID", "key\r\n").unwrap(), ["key"]);
        assert_eq!(read("AWS_ENDPOINT", "http://[::1]:9000 ").unwrap(), ["http://[::1]:9000"]);
        assert!(read("AWS_TOKEN", "").unwrap().is_empty() && read("A", "b").unwrap().is_empty());
        assert!(read("AZURE_ENDPOINT", "of another store").is_ok());
        assert!(read("AWS_ENDPOINT", "").is_err());
        let identity = [("IDENTITY_ENDPOINT".into(), "http://127.0.0.1:1".into())];
        assert_eq!(
            super::read("az", identity.into_iter()).unwrap()[0].0,
            "AZURE_IDENTITY_ENDPOINT"
        );
        for (name, value) in [
            ("AWS_ENDPOINT", "127.0.0.1:9000"),
            ("AWS_ENDPOINT_URL", "store:9000"),
            ("AWS_REGION", "\"eu-west-1\""),
            ("AWS_SESSION_TOKEN", "two\nlines"),
        ] {
            let error = read(name, value).unwrap_err();
            assert!(error.starts_with(name) && !error.contains(value), "{error}");
        }
    }
}
