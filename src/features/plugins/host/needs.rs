//! What a guest imports and needs, for an operator to read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::module::START_FUNCTIONS;

const PAGE_KIB: u64 = 64;

/// What follows from an import whose name begins so.
const NOTES: [(&str, &str); 6] = [
    ("get_config", "reads the options of its middleware"),
    ("read_body", "reads bodies: what it reads is held in memory, up to the limit for bodies"),
    ("write_body", "may write bodies"),
    ("environ_get", "may need settings.envs: it sees no other environment variables"),
    ("path_", "may need settings.mounts: it sees no other files"),
    ("sock_", "sockets are not supported: its socket calls fail"),
];

/// Shown as lines, without a line end after the last.
#[derive(Debug, Clone)]
pub struct Needs {
    imports: BTreeMap<String, BTreeSet<String>>,
    memory_pages: u64,
    start_functions: Vec<&'static str>,
}

impl Needs {
    pub(crate) fn of(module: &wasmtime::Module) -> Self {
        let mut imports = BTreeMap::<_, BTreeSet<_>>::new();
        for import in module.imports() {
            imports.entry(import.module().to_owned()).or_default().insert(import.name().to_owned());
        }
        let exported = |name: &&str| module.get_export(name).is_some();
        Self {
            imports,
            memory_pages: module.resources_required().max_initial_memory_size.unwrap_or(0),
            start_functions: START_FUNCTIONS.into_iter().filter(exported).collect(),
        }
    }
}

impl fmt::Display for Needs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.imports.is_empty() {
            writeln!(out, "imports: none")?;
        }
        for (module, names) in &self.imports {
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            writeln!(out, "imports from {module}: {}", names.join(", "))?;
        }
        writeln!(out, "memory at start: {} KiB for each instance", self.memory_pages * PAGE_KIB)?;
        match self.start_functions.as_slice() {
            [] => write!(out, "start functions: none")?,
            names => write!(out, "start functions: {}", names.join(", "))?,
        }
        for (prefix, note) in NOTES {
            if self.imports.values().flatten().any(|name| name.starts_with(prefix)) {
                write!(out, "\n{note}")?;
            }
        }
        Ok(())
    }
}
