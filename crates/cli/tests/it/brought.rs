//! Files saved by other programs: each is read as intended, or rejected with the cause.

use std::io::Write;

use crate::bed::Bed;

/// Runs a script, and compares the stored rows with the expected ones.
fn check_script(script: impl AsRef<[u8]>, rows: &[(&str, &str)], said: &str) {
    let bed = Bed::new();
    let shown = String::from_utf8_lossy(script.as_ref()).into_owned();
    let answers = String::from_utf8(bed.holm(&["shell"], script.as_ref()).out).unwrap();
    assert!(answers.contains(said), "{shown}\n{answers}");
    let stored: String =
        rows.iter().map(|(key, value)| format!("{}\n", json_row(key, value))).collect();
    assert_eq!(exported(&bed, "holm-data"), stored, "{shown}\n{answers}");
}

/// Imports a file, and compares the stored rows with the expected ones. The output must contain
/// `said`.
fn check_import(
    name: &str,
    content: impl AsRef<[u8]>,
    options: &[&str],
    rows: &[(&str, &str)],
    said: &str,
) {
    let bed = Bed::new();
    bed.write(name, content.as_ref());
    let shown = String::from_utf8_lossy(content.as_ref()).into_owned();
    let found = bed.holm(&[&["import", name], options].concat(), b"");
    let answer = format!("{}{}", String::from_utf8_lossy(&found.out), found.err);
    assert!(answer.contains(said), "{name}: {shown}\n{answer}");
    let stored: String =
        rows.iter().map(|(key, value)| format!("{}\n", json_row(key, value))).collect();
    assert_eq!(exported(&bed, "holm-data"), stored, "{name}: {shown}\n{answer}");
    // An import that is rejected fails, and the advice is not to skip the rejected lines.
    assert_eq!(found.code == 0, answer.contains("imported ") && !answer.contains("nothing was"));
    assert!(!answer.contains("--skip-bad"), "{answer}");
}

fn json_row(key: &str, value: &str) -> String {
    serde_json::json!({ "key": key, "value": value }).to_string()
}

fn exported(bed: &Bed, db: &str) -> String {
    let said = bed.holm(&["--db", db, "export", "-"], b"");
    String::from_utf8(said.out).unwrap()
}

#[test]
fn a_script_whose_begin_is_wrong_writes_nothing() {
    for begin in [
        "begin now",
        "BEGIN TRANSACTION;",
        "begn",
        "START TRANSACTION",
        "begin \"",
        "begin caf\u{e9}",
    ] {
        let script = format!("{begin}\nput anna 50\nput ben 70\ncommit\n");
        check_script(script, &[], "the transaction did not begin");
    }
    check_script(b"begin \xe9\nput anna 50\ncommit\n", &[], "the transaction did not begin");
    // Writes fail until the end of the transaction. Later commands run on their own again.
    for end in ["commit", "rollback", "ROLLBACK;"] {
        let script = format!("begin now\nput anna 50\n{end}\nput ben 70\n");
        check_script(script, &[("ben", "70")], "the transaction did not begin");
    }
    check_script("begin now\nbegin\nput anna 50\ncommit\n", &[("anna", "50")], "ok @");
}

#[test]
fn a_script_is_read_as_other_programs_save_it() {
    // With a byte-order mark, capitals or semicolons, `begin` still works, and one invalid line
    // rolls the transaction back.
    for (begin, commit) in [("\u{feff}begin", "commit"), ("BEGIN", "COMMIT"), ("Begin;", "Commit;")]
    {
        let rest = format!("put anna 50\nput ben 70 oops\n{commit}\n");
        check_script(format!("{begin}\n{rest}"), &[], "so it was rolled back");
        let whole = format!("{begin}\nput anna 50\n{commit}\n");
        check_script(whole, &[("anna", "50")], "ok\nok\nok @");
    }
    check_script("BEGIN;\nput anna 50;\nCOMMIT;\n", &[], "without a semicolon");

    let tea = [("tea", "3")];
    check_script("# stock\rput tea 3\rget tea\r", &tea, "3\n");
    check_script("put “tea” “3”\nget tea\n", &tea, "3\n");
    for copied in ["put\u{a0}tea\u{a0}3\n", "put tea\u{a0}3\n", "put tea\u{a0} 3\u{a0}\n"] {
        check_script(copied, &tea, "ok @");
    }
    check_script("put tea 3\u{a0}kg\n", &[("tea", "3\u{a0}kg")], "ok @");
    check_script("put tea\u{a0}\"3 kg\"\n", &[("tea", "3 kg")], "ok @");
    check_script("put u1 '{\"name\":\"Anna\"}'\n", &[("u1", "{\"name\":\"Anna\"}")], "ok @");
    check_script(utf16("\u{feff}put tea 3\r\n", u16::to_le_bytes), &tea, "ok @");
    check_script(
        "put u1 {\"name\": \"Anna\"}\n",
        &[],
        "error: column 16: a value with spaces stands in double quotes, and a quote inside is \
         written \\\": \"{\\\"name\\\": \\\"Anna\\\"}\"\n",
    );
}

const ANNA_AND_BEN: [(&str, &str); 2] =
    [("1", r#"{"id":"1","name":"Anna"}"#), ("2", r#"{"id":"2","name":"Ben"}"#)];

const ANNA_AND_BEN_OF_JSON: [(&str, &str); 2] =
    [("1", r#"{"id":1,"name":"Anna"}"#), ("2", r#"{"id":2,"name":"Ben"}"#)];

/// A table with Anna and Ben, in any CSV format.
fn check_table(name: &str, content: impl AsRef<[u8]>) {
    check_import(name, content, &["--key", "id"], &ANNA_AND_BEN, "imported 2 records into default");
}

fn check_objects(name: &str, content: impl AsRef<[u8]>) {
    check_import(
        name,
        content,
        &["--key", "id"],
        &ANNA_AND_BEN_OF_JSON,
        "imported 2 records into default",
    );
}

fn check_refused(name: &str, content: impl AsRef<[u8]>, options: &[&str], said: &str) {
    check_import(name, &content, options, &[], &format!("{name}: {said}"));
    check_import(name, content, &[options, &["--skip-bad"]].concat(), &[], said);
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    std::io::Write::write_all(&mut packed, bytes).unwrap();
    packed.finish().unwrap()
}

#[test]
fn a_table_is_read_whatever_separates_its_columns() {
    check_table("commas.csv", "id,name\n1,Anna\n2,Ben");
    check_table("excel.csv", "\u{feff}id;name\r\n1;Anna\r\n2;Ben\r\n");
    check_table("sep.csv", "sep=;\r\nid;name\r\n1;Anna\r\n2;Ben\r\n");
    check_table("quoted-sep.csv", "\u{feff}\"sep=,\"\nid,name\n1,Anna\n2,Ben\n");
    check_table("quoted.csv", "\"id\";\"name\"\n\"1\";\"Anna\"\n\"2\";\"Ben\"\n");
    check_table("tabs.csv", "id\tname\n1\tAnna\n2\tBen\n");
    check_table("tabs.tsv", "id\tname\n1\tAnna\n2\tBen\n");
    check_table("bars.csv", "id|name\n1|Anna\n2|Ben\n");
    check_table("spaces.csv", "id, name\n1, Anna\n2, Ben\n");
    check_table("spaces-and-quotes.csv", "id, name\n1, \"Anna\"\n2, \"Ben\"\n");
    check_table("returns.csv", "id,name\r1,Anna\r2,Ben");

    // Cells are not changed.
    check_import(
        "excel.csv",
        "id;preis\n1;3,50\n2;1.234,00\n",
        &["--key", "id"],
        &[("1", r#"{"id":"1","preis":"3,50"}"#), ("2", r#"{"id":"2","preis":"1.234,00"}"#)],
        "",
    );
    check_refused(
        "semicolons.csv",
        "id;name\n1;Anna\n2;Ben\n",
        &["--key", "id;name"],
        "line 1: the columns seem to be separated by semicolons: they are id, name",
    );
    check_refused(
        "semicolons.csv",
        "id;name\n1;Anna\n2;Ben\n",
        &["--key", "no"],
        "line 1: there is no column \"no\", but id, name: name one with --key",
    );
}

#[test]
fn a_table_is_read_in_the_encoding_that_it_marks() {
    let text = "\u{feff}id\tname\r\n1\tAnna\r\n2\tBen\r\n";
    check_table("unicode-text.csv", utf16(text, u16::to_le_bytes));
    check_table("big-endian.csv", utf16(text, u16::to_be_bytes));
    check_table("packed.csv", gzip(b"id,name\n1,Anna\n2,Ben\n"));
    check_table("packed.csv.gz", gzip(b"id,name\n1,Anna\n2,Ben\n"));
    check_refused(
        "latin.csv",
        b"id,name\n1,Anna\n2,Jos\xe9\n3,Ben\n",
        &["--key", "id"],
        "line 3: it is not UTF-8, perhaps Windows-1252 or Latin-1: convert the file first, as with \
         `iconv -f WINDOWS-1252 -t UTF-8`",
    );
    check_refused(
        "latin.jsonl",
        b"{\"id\":1}\n{\"id\":\"Jos\xe9\"}\n{\"id\":3}\n",
        &["--key", "id"],
        "line 2: it is not UTF-8, perhaps Windows-1252",
    );
    // A single damaged character only affects its line.
    let bed = Bed::new();
    for (format, text) in [
        ("csv", &b"id,name\n1,Zo\xc3\xab\n2,Jos\xe9\n3,Ben\n"[..]),
        ("jsonl", b"{\"id\":\"Zo\xc3\xab\"}\n{\"id\":\"Jos\xe9\"}\n{\"id\":3}\n"),
    ] {
        let import = ["import", "-", "--format", format, "--key", "id", "--skip-bad"];
        let said = bed.holm(&import, text);
        assert!(said.code == 0 && said.err.contains(r#""Jos\xe9" is not UTF-8, and"#), "{said:?}");
        assert_eq!(said.out, b"imported 2 records into default, passed over 1 bad line\n");
    }
    let cut = gzip(b"id,name\n1,Anna\n2,Ben\n");
    check_refused(
        "cut.csv.gz",
        &cut[..cut.len() - 9],
        &["--key", "id"],
        "its gzip data ends too early: the file is cut off",
    );
    check_refused(
        "book.xlsx",
        format!("PK\x03\x04{}xl/workbook.xml", "\0".repeat(26)),
        &["--key", "id"],
        "this is an Excel workbook: save the sheet as CSV UTF-8",
    );
    let bed = Bed::new();
    std::fs::create_dir(bed.path.join("folder.csv")).unwrap();
    let said = bed.holm(&["import", "folder.csv"], b"");
    assert!(said.err.contains("folder.csv: this is a directory"), "{said:?}");
    // If the format is rejected, no database is created.
    assert!(!bed.path.join("holm-data").exists());
}

#[test]
fn a_damaged_byte_costs_its_own_line_and_no_other() {
    // All rows behind the quote were passed over as one bad line.
    let open = b"id,v\na,\xc3\xa9\nq,\"open\nb,1\nz,\xff\n";
    check_refused("open.csv", open, &["--key", "id"], "line 3: a quote is opened here");
    check_refused("two.csv", b"id,v,w\na,\xc3,\xa9\n", &["--key", "id"], "line 2: it is not UTF-8");
    // The text that shows the file to be UTF-8 comes with a later read.
    let (bed, long) = (Bed::new(), "x".repeat(20_000));
    let rest = format!("{{\"id\":2,\"v\":\"{long}\"}}\n{{\"id\":\"日本\"}}\n");
    bed.write("late.jsonl", [b"{\"id\":\"a\xffb\"}\n", rest.as_bytes()].concat());
    let said = bed.holm(&["import", "late.jsonl", "--key", "id", "--skip-bad"], b"");
    assert_eq!(said.out, b"imported 2 records into default, passed over 1 bad line\n", "{said:?}");
}

#[test]
fn the_header_is_found_and_its_names_are_understood() {
    check_table("comment.csv", "# exported 2024-03-05, \"all\nid,name\n1,Anna\n2,Ben\n");
    check_table("sorted.csv", "# sorted by name, id\nid,name\n1,Anna\n2,Ben\n");
    check_table("sorted-2.csv", "#by name, id, date\nid;name\n1;Anna\n2;Ben\n");
    let id_and_land = &["--key", "id", "--value", "land"];
    check_import("numbered.csv", "#,id,land\n1,land,ID\n", id_and_land, &[("land", "ID")], "");
    check_table("joined.csv", "id,name\n1,Anna\n\u{feff}id,name\n2,Ben\n");
    check_table("spaces.csv", "id ,name \n1,Anna\n2,Ben\n");
    check_table("trailing.csv", "id,name,\n1,Anna,\n2,Ben,\n");
    check_import(
        "capitals.csv",
        "ID,Name\n1,Anna\n",
        &["--key", "id"],
        &[("1", r#"{"ID":"1","Name":"Anna"}"#)],
        "",
    );
    check_import(
        "no-break-space.csv",
        "user\u{a0}id,Gro\u{308}\u{df}e\n1,7\n",
        &["--key", "user id", "--value", "Gr\u{f6}\u{df}e"],
        &[("1", "7")],
        "",
    );
    // Row numbers, which some programs write first.
    check_import(
        "numbered.csv",
        ",id\n0,1\n",
        &["--key", "id"],
        &[("1", r#"{"":"0","id":"1"}"#)],
        "imported 1 record",
    );

    let key = &["--key", "id"][..];
    for (content, said) in [
        (
            "Report 2024,\n,\nid,name\n1,Anna\n",
            "line 1: there is no column \"id\"; line 3 has one: remove the lines above it",
        ),
        ("nr,kind\n1,id\n", "line 1: there is no column \"id\", but nr, kind: name one"),
        ("id,name,id\n1,Anna,77\n", "line 1: columns 1 and 3 are both named \"id\""),
        ("id,note,note\n1,tea,green\n", "line 1: columns 2 and 3 are both named \"note\""),
        ("id,,\n1,a,b\n", "line 2: columns 2 and 3 have text and no name"),
        ("{\"id\":1,\"name\":2}\n", "line 1: this seems to be JSON: say --format jsonl"),
        ("", "line 1: it is empty"),
    ] {
        check_refused("table.csv", content, key, said);
    }
    check_refused(
        "table.csv",
        "id,note,note\n1,a,b\n",
        &["--key", "id", "--value", "note"],
        "line 1: columns 2 and 3",
    );
}

#[test]
fn nothing_is_dropped_without_a_word() {
    let said = "line 1: there is also a column \"unit\": --key key keeps whole records, --key key \
                --value value these two";
    check_refused("table.csv", "key,value,unit\ntea,3,kg\n", &[], said);
    let said = "line 1: there is also a field \"unit\": --key key keeps";
    check_refused("a.jsonl", "{\"key\":\"tea\",\"value\":\"3\",\"unit\":\"kg\"}\n", &[], said);
    check_import(
        "a.json",
        "{\"key\":\"tea\",\"value\":\"3\",\"timestamp\":7}\n",
        &[],
        &[("tea", "3")],
        "",
    );
}

#[test]
fn rows_that_are_empty_or_uneven_are_told_apart() {
    check_table("blank.csv", "id,name\n1,Anna\n2,Ben\n,\n,\n");
    check_table("spaces.csv", "id,name\n1,Anna\n  \n2,Ben\n");
    check_table("more.csv", "id,name\n1,Anna,\n2,Ben,\n");
    let key = &["--key", "id"][..];
    check_import(
        "short.csv",
        "id,name\n1\n2,Ben\n",
        key,
        &[],
        "line 2: it has 1 field, and the header has 2",
    );
    check_import(
        "cut.csv",
        "id,name\n1,Anna\n2",
        key,
        &[],
        "line 3: it has 1 field, and the header has 2: the file seems to be cut off here",
    );
}

#[test]
fn keys_that_are_empty_or_equal_are_told() {
    let bed = Bed::new();
    let import = |content: &str, options: &[&str]| {
        bed.write("a.csv", content);
        let all = [&["--db", "other", "import", "a.csv", "--key", "id"], options].concat();
        let said = bed.holm(&all, b"");
        std::fs::remove_dir_all(bed.path.join("other")).unwrap();
        format!("{}{}", said.err, String::from_utf8(said.out).unwrap())
    };
    let said = import("id,name\n1,Anna\n,Ben\n,Carla\n", &[]);
    assert!(said.contains("a.csv: line 3: its field \"id\" is empty: a key is wanted"), "{said}");
    check_import(
        "a.jsonl",
        "{\"id\":\"\",\"name\":\"Anna\"}\n{\"id\":\"\",\"name\":\"Ben\"}\n",
        &["--key", "id"],
        &[],
        "line 1: its field \"id\" is empty: a key is wanted",
    );
    for way in [&[][..], &["--batches"], &["--batches", "--sort-memory", "1KiB"]] {
        assert_eq!(
            import("id,n\na,1\na,2\nb,3\n", way),
            "imported 2 records into default, 1 more was replaced by a later one with the same \
             key\n"
        );
        assert_eq!(
            import("id,n\n a,1\nb ,2\nc,3\n", way),
            "holm: a.csv: 2 keys begin or end with a space, the first in line 2\n\
             imported 3 records into default\n"
        );
    }
    check_import(
        "a.jsonl",
        "{\"id\":1,\"name\":\"Anna\"}\n{\"id\":\"1\",\"name\":\"Ben\"}\n",
        &["--key", "id"],
        &[("1", r#"{"id":"1","name":"Ben"}"#)],
        "imported 1 record into default, 1 more was replaced by a later one with the same key",
    );
}

#[test]
fn objects_are_read_whatever_stands_between_them() {
    let (anna, ben) = (r#"{"id":1,"name":"Anna"}"#, r#"{"id":2,"name":"Ben"}"#);
    check_objects("lines.jsonl", format!("{anna}\n\n{ben}"));
    check_objects("array.json", format!("[{anna},{ben}]\n"));
    check_objects("lines-in-an-array.jsonl", format!("[\n{anna},\n{ben}\n]\n"));
    check_objects("commas.jsonl", format!("{anna},\n{ben},\n"));
    check_objects("returns.jsonl", format!("{anna}\r{ben}\r"));
    check_objects("joined.jsonl", format!("\u{feff}{anna}\n\u{feff}{ben}\n"));
    check_objects("close.json", format!("{anna}{ben}"));
    check_objects("sequence.json", format!("\x1e{anna}\n\x1e{ben}\n"));
    check_objects("hour.json.gz", gzip(format!("{anna}\n{ben}\n").as_bytes()));
    check_objects("utf16.json", utf16(&format!("{anna}\r\n{ben}"), u16::to_le_bytes));
    check_import(
        "pretty.json",
        "[\n  {\n    \"id\": 1\n  },\n  {\n    \"id\": 2\n  }\n]\n",
        &["--key", "id"],
        &[("1", "{\n    \"id\": 1\n  }"), ("2", "{\n    \"id\": 2\n  }")],
        "imported 2 records into default",
    );
    check_import(
        "answer.json",
        format!("{{\"total\": 2, \"data\": [{anna}, {ben}]}}"),
        &["--key", "id"],
        &[],
        "it has no field \"id\", but total, data: if the records are in data, take them out with \
         `jq -c '.data[]'`",
    );
    let cut = "the file ends, and the array around its records does not: it seems to be cut off";
    check_import("cut.json", format!("[{anna},{ben}"), &["--key", "id"], &[], cut);
    let cut = "line 2: the file ends inside this record: it seems to be cut off";
    check_import("cut.jsonl", format!("{anna}\n{{\"id\":2,"), &["--key", "id"], &[], cut);
}

#[test]
fn a_good_record_behind_many_bad_ones_is_imported_from_a_file_with_a_tilde() {
    let bed = Bed::new();
    bed.write("~rows.csv", format!("id,name\n{}1,Anna\n", ",Ben\n".repeat(1001)));
    let said = bed.ok(&["import", "~rows.csv", "--key", "id", "--skip-bad"]);
    assert!(said.starts_with("imported 1 record "), "{said}");
}

#[test]
fn a_bad_object_is_passed_over_alone_or_not_at_all() {
    let import = |content: &str| {
        let bed = Bed::new();
        let options = ["import", "-", "--key", "id", "--value", "id", "--skip-bad"];
        let said = bed.holm(&options, content.as_bytes());
        let keys = bed.ok(&["scan", "--keys-only"]).replace('\n', " ");
        (said.code, keys, said.err.lines().map(str::to_string).collect::<Vec<_>>())
    };
    for (content, bad) in [
        ("{\"id\":1}\nnonsense\n{\"id\":3}\n", "holm: -: line 2: this is not a JSON object"),
        // Objects inside an invalid record are not records, whatever the layout.
        (
            "[\n {\n  \"id\":1\n },\n {\n  \"id\":2,,\n  \
             \"in\":[\n  {\"id\":7}\n  ]\n },\n {\n  \"id\":3\n }\n]",
            "holm: -: line 6: column 10: key must be a string",
        ),
        ("[{\"id\":1},{\"id\":2,},{\"id\":3}]", "holm: -: line 1: column 19: trailing comma"),
        ("{\"id\":1}\n{\"id\":2\n{\"id\":3}\n", "holm: -: line 2: this object is not closed"),
        ("{\"id\":1}\n{\"id\":\"2\n{\"id\":3}\n", "holm: -: line 2: the line ends inside a string"),
    ] {
        let (code, keys, said) = import(content);
        assert_eq!((code, &*keys, &said[..]), (0, "1 3 ", &[bad.to_string()][..]), "{content}");
    }
    // The third record would be lost with the second.
    let (code, keys, said) = import("[{\"id\":1},{\"id\":\"2},{\"id\":3}]");
    assert!(code == 1 && keys.is_empty() && said[0].contains("nothing was imported"), "{said:?}");
    let (code, keys, _) = import("[{\"id\":1},{\"id\":2,{\"id\":3},{\"id\":4}]");
    assert!(code == 1 && keys.is_empty(), "{keys}");
    // A file without any record is an error, and a misspelt key does not give more than a thousand
    // messages.
    let (code, keys, said) = import(&"{\"no\":1}\n".repeat(5000));
    assert!(code == 1 && keys.is_empty() && said.len() == 1001, "{}", said.len());
}

#[test]
fn an_import_that_goes_on_or_passes_over_lines_loses_no_good_records() {
    let bed = Bed::new();
    bed.write("rows.csv", "key,value\na,\"oops\nb,2\nc,\"x\"\nd,4\n");
    assert_eq!(bed.holm(&["import", "rows.csv", "--skip-bad"], b"").code, 1);
    let files =
        [("[{\"id\":1},{\"id\":\"2},{\"id\":3}]", true), ("[{\"id\":1},{\"id\":2},", false)];
    for (content, skips) in files {
        let bed = Bed::new();
        bed.write("rows.json", content);
        let mut import = vec!["import", "rows.json", "--key", "id", "--batches"];
        assert_eq!(bed.holm(&import, b"").code, 1, "{content}");
        import.extend(["--continue"].into_iter().chain(skips.then_some("--skip-bad")));
        let said = bed.holm(&import, b"");
        assert_eq!(said.code, 1, "{content}: {said:?}");
    }
}

#[test]
fn a_script_is_not_run_by_halves() {
    let script = "begin\nput a 1\nputt b 2\nsavepoint s\nrollback to s\ncommit\n";
    check_script(["put z 0\n", script].concat(), &[("z", "0")], "rolled back");
    for place in ["\"bad name\"", "two words", ""] {
        let script = format!("put k 1\nuse {place}\ndelete k\nuse default\nput l 2\n");
        check_script(script, &[("k", "1"), ("l", "2")], "`use` has failed");
    }
    let bed = Bed::new();
    let mut shell = bed.start(&["shell"]);
    drop(shell.stdout.take());
    shell.stdin.take().unwrap().write_all(b"put a 1\nput b 2\n").unwrap();
    assert_eq!(shell.wait().unwrap().code(), Some(1));
}

#[test]
fn quotes_in_a_file_with_tabs_never_swallow_rows() {
    let check = |content: &str, quotes: &[&str], rows: &[(&str, &str)], said: &str| {
        let options = [&["--key", "id", "--value", "n"], quotes].concat();
        check_import("t.tsv", content, &options, rows, said);
    };
    let inches = "id\tn\n1\t\"open\n2\tx\n3\tdisk 5\"\n";
    check(inches, &[], &[], "line 2: a field in quotes goes over lines that are rows");
    let rows = [("1", "\"open"), ("2", "x"), ("3", "disk 5\"")];
    check(inches, &["--quotes", "text"], &rows, "imported 3 records");
    check(inches, &["--quotes", "csv"], &[("1", "open\n2\tx\n3\tdisk 5")], "imported 1 record");
    // The advice can be followed in the middle of an import, if the first rows stay as they are.
    let bed = Bed::new();
    bed.write("t.tsv", inches.replace("n\n1", "n\n0\tgood\n1"));
    let import = |more: &[&str]| {
        bed.holm(&[&["import", "t.tsv", "--key", "id", "--batches"], more].concat(), b"")
    };
    assert_eq!(import(&[]).code, 1);
    let said = import(&["--continue", "--quotes", "text"]);
    assert!(said.err.contains("or begin again without --continue"), "{said:?}");
    assert_eq!(import(&["--continue", "--quotes", "csv"]).code, 0);
    // As a spreadsheet writes a cell of two lines.
    check("id\tn\r\n1\t\"a\nb\"\r\n", &[], &[("1", "a\nb")], "imported 1 record");
    let name = "id\tn\n1\t\"Al\" sings\n";
    check(name, &[], &[], "(--quotes text takes all quotes as they are)");
    check(name, &["--quotes", "text"], &[("1", "\"Al\" sings")], "imported 1 record");
}

/// It skipped the records that the cluster had lost.
#[test]
fn an_import_from_before_a_recovery_is_not_continued() {
    let bed = Bed::new();
    let import = ["import", "t.csv", "--key", "id", "--value", "n", "--batches"];
    bed.write("t.csv", "id,n\na,1\nb,2\nc,3,too many\n");
    assert_eq!(bed.holm(&import, b"").code, 1);
    bed.ok(&["delete", "b"]);
    bed.ok(&["holds", "set", "cluster-recovered", "--for", "1s"]);
    bed.write("t.csv", "id,n\na,1\nb,2\nc,3\n");
    // A backup has the note, and not the hold.
    bed.ok(&["backup", "target"]);
    bed.ok(&["--db", "copy", "restore", "target"]);
    bed.ok(&[&import[..], &["--continue", "--db", "copy"]].concat());
    assert_eq!(bed.ok(&["--db", "copy", "get", "b"]), "2\n");
    let said = bed.holm(&[&import[..], &["--continue"]].concat(), b"");
    assert!(said.code == 0 && said.err.contains("was recovered"), "{said:?}");
    assert_eq!(bed.ok(&["scan"]), "a\t1\nb\t2\nc\t3\n");
}

/// The import went on behind the deleted rows, because the keyspace had others by then.
#[test]
fn an_import_whose_first_row_was_deleted_begins_anew() {
    let bed = Bed::new();
    bed.write("t.csv", "key,value\na,1\nb,2,too many\n");
    assert_eq!(bed.holm(&["import", "t.csv", "--batches"], b"").code, 1);
    bed.ok(&["delete", "--all"]);
    bed.ok(&["put", "z", "3"]);
    bed.write("t.csv", "key,value\na,1\nb,2\n");
    bed.ok(&["import", "t.csv", "--continue"]);
    assert_eq!(bed.ok(&["scan"]), "a\t1\nb\t2\nz\t3\n");
}

/// The value was stored as an empty one.
#[test]
fn a_value_in_base64_is_not_dropped_from_an_export_with_one_more_column() {
    let content = "key,value,key_b64,value_b64,Remarks\nb,,,/w==,\n";
    let said = "line 2: its value is in \"value_b64\"";
    check_refused("t.csv", content, &["--key", "key", "--value", "value"], said);
}

#[test]
fn rows_of_keys_and_values_that_may_be_no_data_are_named() {
    let bed = Bed::new();
    bed.write("t.csv", "key,value\na,1\nkey,value\nb,2\n,\n");
    let said = bed.holm(&["import", "t.csv"], b"");
    let notice = "2 lines have no key or repeat the header, and were stored, the first in line 3";
    assert!(said.code == 0 && said.err.contains(notice), "{said:?}");
}

#[test]
fn a_check_counts_the_files_of_large_values() {
    let bed = Bed::new();
    bed.write("t.csv", format!("key,value\na,{}\n", "large".repeat(20_000)));
    bed.ok(&["import", "t.csv"]);
    let said = bed.holm(&["verify"], b"");
    assert!(said.err.contains("1 value file of ") && said.out.ends_with(b"segment\n"), "{said:?}");
}

#[test]
fn an_empty_export_says_why_in_json_too() {
    let bed = Bed::new();
    bed.ok(&["--keyspace", "other", "put", "a", "1"]);
    let said = bed.holm(&["export", "t.jsonl", "-o", "json"], b"");
    let told: serde_json::Value = serde_json::from_str(&said.err).unwrap();
    assert!(told["notices"][0].as_str().is_some_and(|it| it.contains("rows in other")), "{told}");
}

/// It skipped their records, and said that they were imported.
#[test]
fn an_import_whose_rows_were_deleted_is_not_continued() {
    let bed = Bed::new();
    let import = ["import", "t.csv", "--key", "id", "--value", "n", "--batches"];
    bed.write("t.csv", "id,n\na,1\nb,2,too many\n");
    assert_eq!(bed.holm(&import, b"").code, 1);
    assert_eq!(bed.ok(&["scan"]), "a\t1\n");
    bed.ok(&["delete", "a"]);
    bed.write("t.csv", "id,n\na,1\nb,2\n");
    let said = bed.holm(&[&import[..], &["--continue"]].concat(), b"");
    assert!(said.code == 0 && said.err.contains("begins anew"), "{said:?}");
    assert_eq!(bed.ok(&["scan"]), "a\t1\nb\t2\n");
}

/// With `--skip-bad`, all records after the bad one were lost, and the import succeeded.
#[test]
fn a_bad_record_between_braces_on_one_line_takes_no_other_with_it() {
    let list = |first| format!("[ {{\n    \"x\" : {first}\n  }}, {{\n    \"id\" : 9\n  }} ]");
    let record = |id, more| format!("{{\n  \"id\" : {id},\n  \"list\" : {}\n}}", list(more));
    let array = |bad| format!("[ {}, {}, {} ]", record(1, "1"), record(2, bad), record(3, "1"));
    let import = ["import", "-", "--format", "jsonl", "--key", "id", "--value", "id", "--skip-bad"];
    let bed = Bed::new();
    let said = bed.holm(&import, array("NaN").as_bytes());
    assert_eq!((said.code, &bed.ok(&["scan"])[..]), (0, "1\t1\n3\t3\n"), "{said:?}");
    // Its end cannot be found.
    let within_a_line = "[{\"id\":1,\n\"x\":NaN}, {\"id\":2,\n\"x\":1}]".to_string();
    for text in [array("{"), format!("{}\n{}", array("{"), array("1")), within_a_line] {
        let said = bed.holm(&import, text.as_bytes());
        assert!(said.code == 1 && said.err.contains("mend the line"), "{said:?}");
    }
    let said = bed.holm(&import, b"[\n{\"id\":1},\n{\"id\":NaN},\n{\"id\":3},\n");
    assert!(said.err.contains("cut off"), "{said:?}");
}

#[test]
fn joined_files_may_each_begin_with_a_byte_order_mark_and_a_quote() {
    let header = "\u{feff}\"id\",\"name\"\r\n";
    check_table("joined.csv", format!("{header}\"1\",\"Anna\"\r\n{header}\"2\",\"Ben\"\r\n"));
}

#[test]
fn an_import_of_a_damaged_archive_says_that_its_rows_may_be_wrong() {
    let rows: String = (0..20_000).map(|id| format!("{id},100\n")).collect();
    let mut packed = gzip(format!("key,value\n{rows}").as_bytes());
    let checksum = packed.len() - 6;
    packed[checksum] ^= 1;
    let said = Bed::new().holm(&["import", "-", "--format", "csv", "--batches"], &packed);
    assert!(said.code == 1 && said.err.contains("damage may have changed"), "{said:?}");
}

/// A run that failed late left no mark, and the next one found nothing damaged.
#[test]
fn imports_and_the_api_of_etcd_learn_once_of_a_repair_that_has_not_ended() {
    let bed = Bed::new();
    bed.ok(&["keyspaces", "create", "etcd-revisions"]);
    let holds_after_repair = || {
        bed.ok(&["holds", "set", "etcd"]);
        bed.ok(&["repair", "--yes"]);
        let holds = bed.ok(&["holds"]);
        ["repaired", "etcd"].map(|name| holds.contains(name))
    };
    std::fs::create_dir(bed.path.join("holm-data/damaged-1")).unwrap();
    assert_eq!(holds_after_repair(), [false, true]);
    bed.write("holm-data/damaged-1/UNNOTED", "");
    // The address is taken, so a server that is not refused ends, too.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = taken.local_addr().unwrap().to_string();
    for arguments in [&["repair"][..], &["start", "--listen", &listen, "--admin", "127.0.0.1:0"]] {
        let said = bed.holm(arguments, b"");
        assert!(said.code == 4 && said.err.contains("a repair has not ended"), "{said:?}");
    }
    assert_eq!(holds_after_repair(), [true, false]);
    assert_eq!(holds_after_repair(), [true, true]);
}

/// Its first accent was in a column that is left out. All later rows with one were passed over.
#[test]
fn a_column_that_is_left_out_does_not_make_a_file_utf8() {
    let content = b"id,name,city\n1,Ada,K\xf6ln\n2,Jos\xe9,Madrid\n";
    check_refused("latin.csv", content, &["--key", "id", "--value", "name"], "line 3: it is not");
}

/// They were imported, and replaced records with the same key.
#[test]
fn objects_inside_a_bad_record_are_no_records() {
    let ids = ["--key", "id", "--value", "id", "--skip-bad"];
    let logged = "data: {\n  \"id\": 1,\n  \"in\": [\n    {\"id\": 9}\n  ]\n}\n{\"id\":2}\n";
    for content in [logged.to_string(), format!("[INFO] {logged}"), logged.replacen('"', "", 2)] {
        check_import("logged.jsonl", content, &ids, &[("2", "2")], "passed over 1 bad line");
    }
    // These have none inside.
    for content in [
        "WARN cannot parse {\n[{\"id\":2},{\"id\":3}]\n",
        "{\"id\":1,\"a\":\n{\"id\":2}\n{\"id\":3}}\n",
    ] {
        check_import("noise.jsonl", content, &ids, &[("2", "2"), ("3", "3")], "imported 2");
    }
    for content in [
        "{\"id\":1}\n{\"id\":2,\"text\":\"one\ntwo\",\"parent\":\n{\"id\":1}}\n",
        "{\n\"id\": 1,\n\"x\": NaN,\n\"in\": [\n{\"id\": 9}\n]\n}\n{\"id\": 2}\n",
        "{\n\"x\": NaN,\n\"in\":\n{\"id\": 9},\n\"id\": 1\n}\n",
        "{\"id\":1,\"in\":[\n{\"id\":8},\n{\"id\":9}\n],\"b\":oops}\n{\"id\":2}\n",
        "{\"id\":1,\"in\":[\n{\"id\":8}\n{\"id\":9}\n]}\n",
    ] {
        check_import("nested.jsonl", content, &ids, &[], "has objects inside");
    }
}

#[test]
fn a_bad_line_hides_no_fault_of_the_rest() {
    let ids = ["--key", "id", "--value", "id", "--skip-bad"];
    let (cut, rows) = ("[\n{\"id\":1},\nnull,\n{\"id\":2},\n", [("1", "1"), ("2", "2")]);
    check_import("cut.json", cut, &ids, &rows, "seems to be cut off");
    // Each line took in all the others, for a time that grew with the square of their number.
    let open = format!("{{\"id\":1}}\n{}", "{\"id\":1,\"a\":[\n".repeat(500));
    check_import("open.jsonl", open, &ids, &[], "nothing was imported");
}

#[test]
fn joined_tables_need_the_same_order_of_columns() {
    let en_and_de = ["--key", "en", "--value", "de"];
    check_import("words.csv", "en,de\nEN,DE\n", &en_and_de, &[("EN", "DE")], "imported 1");
    check_import("gaps.csv", "en,de,,\nde,en,x,\n", &en_and_de, &[("de", "en")], "imported 1");
    let swapped = "id,name\n1,Anna\nname,id\nBen,2\n";
    check_refused("swapped.csv", swapped, &["--key", "id"], "line 3: it has the names of the");
}

#[test]
fn empty_rows_below_an_export_are_not_its_empty_key() {
    let header = "key,value,key_b64,value_b64\n";
    let content = format!("{header},kept,,\na,1,,\n,,,\n");
    check_import("sheet.csv", content, &[], &[("", "kept"), ("a", "1")], "imported 2 records");
    let joined = format!("{header}a,1,,\n{header},,,\n");
    check_import("joined.csv", joined, &[], &[("", ""), ("a", "1")], "imported 2 records");
}
