//! The firewall through its interface.
#![cfg(test)]

mod bodies;
mod chains;
mod core_rule_set;
mod directives;
mod exchange;
mod library;
mod location;
mod ordinary;
mod own_files;
mod properties;
mod warnings;

use std::sync::OnceLock;

use pontoon_waf::{Library, Mode, Options, Rules};

/// The Core Rule Set in blocking mode, as `change` alters its options.
fn stock(change: impl FnOnce(&mut Options)) -> Rules {
    static LIBRARY: OnceLock<Library> = OnceLock::new();
    let path = location::core_rule_set();
    let mut options = Options {
        crs_enabled: true,
        response_check: true,
        mode: Some(Mode::Block),
        ..Options::default()
    };
    change(&mut options);
    LIBRARY.get_or_init(|| Library::read(&path).unwrap()).compile(&options).unwrap()
}
