//! Imports and exports give what they gave at 414cc3b, where that was right.

use serde_json::Value;

use crate::bed::Bed;

/// Imports a file with a key and a value, and compares what a scan shows.
fn check(name: &str, content: &[u8], rows: &str) {
    let bed = Bed::new();
    bed.write(name, content);
    let said = bed.holm(&["import", name, "--key", "id", "--value", "v", "--skip-bad"], b"");
    assert_eq!(said.code, 0, "{}: {}", content.escape_ascii(), said.err);
    assert_eq!(bed.ok(&["scan"]), rows, "{}", content.escape_ascii());
}

#[test]
fn columns_that_are_not_stored_may_have_any_encoding() {
    check("a.csv", b"id,name,v\n1,M\xfcller,x\n2,\"a,\xe4\",y,\n", "1\tx\n2\ty\n");
    let bed = Bed::new();
    bed.write("a.csv", b"id,name,v\n1,M\xfcller,\xe4\n");
    for value in [&["--value", "v"][..], &[]] {
        let said = bed.holm(&[&["import", "a.csv", "--key", "id"], value].concat(), b"");
        assert!(said.code == 1 && said.err.contains("not UTF-8"), "{}", said.err);
    }
}

#[test]
fn a_header_may_begin_with_the_mark_of_a_comment_and_have_several_lines() {
    check("a.csv", b"#,\"Price\n(EUR)\",id,v\n7,3,1,x\n", "1\tx\n");
}

#[test]
fn spaces_in_quotes_are_data() {
    check("a.csv", b"id,v\n\"\t\",\" \"\n", "\\t\t \n");
    let bed = Bed::new();
    bed.write("a.csv", "id,\" v\"\n1,  x\n");
    bed.ok(&["import", "a.csv", "--key", "id", "--value", " v"]);
    assert_eq!(bed.ok(&["get", "1"]), "  x\n");
}

#[test]
fn a_row_that_begins_as_the_line_of_a_delimiter_is_data() {
    check("a.csv", b"id,v\nsep=,x\n", "sep=\tx\n");
}

#[test]
fn form_feeds_between_objects_are_ignored() {
    check("a.jsonl", b"\x0c{\"id\":1,\"v\":2}\x0c\n", "1\t2\n");
}

#[test]
fn indented_records_behind_a_line_that_is_cut_are_imported_or_refused() {
    let whole = r#"{"id":2,"w":[1,{"a":"b"}],"v":{}}"#;
    for (len, end) in (1..whole.len()).zip(["\n", "\r\n", "\n\n"].into_iter().cycle()) {
        let lines = [r#"{"id":1}"#, &whole[..len], r#" {"id":3}"#, r#" {"id":4}"#, ""].join(end);
        let bed = Bed::new();
        let said = bed.holm(&["import", "-", "--key", "id", "--skip-bad"], lines.as_bytes());
        // Inside of a list, or as a value, they might be parts of the record that is cut.
        let may_be_parts = len >= whole.find('[').unwrap() || whole[..len].ends_with([':', '{']);
        if !(may_be_parts && said.code == 1 && said.err.contains("mend the line")) {
            assert_eq!(bed.ok(&["scan", "--keys-only"]), "1\n3\n4\n", "{lines}: {said:?}");
        }
    }
}

#[test]
fn what_follows_a_bad_line_is_neither_lost_nor_taken_out_of_its_record() {
    let record = |id, v| format!(r#"{{"id":{id},"v":"{v}"}}"#);
    let (first, nested, third) = (record(1, "a"), record(1, "nested"), record(3, "c"));
    let with_list = format!("{first}\n{{\"size\":\"5\"\", \"list\":[\n  {nested}\n]}}\n");
    let in_array = format!("[\n{first},\n{{\"list\":[1,\n {third},\n {third}\n]\n");
    for (file, may_succeed) in [(with_list, true), (in_array, false)] {
        let (bed, import) = (Bed::new(), ["import", "-", "--key", "id", "--skip-bad"]);
        let said = bed.holm(&import, file.as_bytes());
        assert!(said.code == 1 || may_succeed && bed.ok(&["get", "1"]).trim() == first, "{said:?}");
    }
    for mark in ['\x0c', '\x1e'] {
        let file = format!("{mark}{first}\n{mark}{{\"id\":2,\n{mark}{third}\n");
        check("a.jsonl", file.as_bytes(), "1\ta\n3\tc\n");
    }
}

#[test]
fn the_records_of_an_import_in_json_include_those_that_were_replaced() {
    let lines = br#"{"key":"a","value":"1"} {"key":"a","value":"2"}"#;
    let said = Bed::new().holm(&["import", "-", "-o", "json"], lines);
    let told: Value = serde_json::from_slice(&said.out).unwrap();
    assert_eq!((&told["records"], &told["replaced"]), (&2.into(), &1.into()));
}

#[test]
fn an_export_without_rows_tells_only_json_if_that_is_asked_for() {
    let bed = Bed::new();
    bed.ok(&["--keyspace", "other", "put", "a", "1"]);
    let said = bed.holm(&["export", "a.jsonl", "-o", "json"], b"");
    assert_eq!(serde_json::from_str::<Value>(&said.err).unwrap()["rows"], 0);
}

/// Directories of 414cc3b can be read by all.
#[test]
fn a_new_export_is_as_private_as_its_directory() {
    let bed = Bed::new();
    bed.ok(&["put", "a", "1"]);
    for (name, opened) in [("1", ""), ("2", "holm-data"), ("3", "holm-data/tables")] {
        bed.sh(&format!("chmod 755 . {opened}; umask 022; holm export {name}.jsonl"));
    }
    assert_eq!(bed.sh("stat -c %a ?.jsonl").stdout, b"600\n600\n644\n");
}
