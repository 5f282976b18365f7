//! The layouts in which a rule set comes.

use std::fs;

use pontoon_waf::{Error, Library, Mode, Options};

use crate::exchange::query;

const FILES: [(&str, &str); 6] = [
    (
        "rules/a.conf",
        "\u{feff}SecComponentSignature \"OWASP_CRS/4.1.0\"\r\nSecRule ARGS \"@pmf a.data\" \\\r\n id:1,block\r\n",
    ),
    ("rules/a.data", "\u{feff}one\r\n# two\r\n"),
    ("crs-setup.conf", "SecDefaultAction phase:2,deny,status:418"),
    ("crs-setup.conf.example", "unread"),
    ("plugins/a-before.conf", "SecRule ARGS three id:2,deny,status:410"),
    ("tests/rules/b.conf", "unread"),
];

fn options() -> Options {
    Options { crs_enabled: true, mode: Some(Mode::Block), ..Options::default() }
}

fn check(library: &Library) {
    let rules = library.compile(&options()).unwrap();
    assert_eq!(library.version(), Some("4.1.0"));
    assert_eq!(["one", "# two", "three"].map(|value| query(value).status(&rules)), [418, 200, 410]);
}

#[test]
fn an_archive_has_any_top_folder() {
    for top in ["", "./", "set-4.1.0/"] {
        check(
            &Library::from_files(
                FILES.map(|(name, text)| (format!("{top}{name}"), text.into())).into(),
            )
            .unwrap(),
        );
    }
}

#[test]
fn releases_and_debians_layout_are_read() {
    for (top, setup) in [("set", "set"), ("usr/share/modsecurity-crs", "etc/modsecurity/crs")] {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in FILES {
            let path =
                root.path().join(if name == "crs-setup.conf" { setup } else { top }).join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        check(&Library::read(&root.path().join(top)).unwrap());
        check(&Library::read(&root.path().join(top).join("rules")).unwrap());
        assert!(matches!(Library::read(root.path()), Err(Error::NoRuleSet)));
    }
}

#[test]
fn a_set_that_cannot_work_is_an_error() {
    let library = |text: &str| Library::from_files(vec![("rules/a.conf".into(), text.into())]);
    let error = library("\nInclude a.conf").unwrap().compile(&options()).unwrap_err().to_string();
    assert!(error.starts_with("rules/a.conf, line 2: too many includes"), "{error}");
    assert!(matches!(
        library("SecComponentSignature \"OWASP_CRS/3.3.4\""),
        Err(Error::TooOld { .. })
    ));
    assert!(matches!(library(&" ".repeat(33 << 20)), Err(Error::TooLarge { .. })));
    assert!(matches!(Library::empty().compile(&options()), Err(Error::NotInstalled)));
}
