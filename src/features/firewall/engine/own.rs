//! The operator's own directives: the entries of `directives`, and the files that they name.
//!
//! No file is read here. The file provider publishes their contents with the options, so all peers compile the same rules.

use std::sync::Arc;

use crate::{
    Error, Library, Options, OwnFile, Place, Problem,
    load::{INCLUDE_DEPTH_MAX, INCLUDES_MAX, Loaded, is_preamble},
    matcher::{Kind, Source},
    seclang::{
        self, Directive, Statement,
        operator::{Condition, Operator},
    },
};

/// Own files stand in the place of their `Include`, so each one that is left names a part of the rule set.
pub(crate) fn read(
    library: &Library,
    options: &Options,
    loaded: &mut Loaded,
) -> Result<Vec<Statement>, Error> {
    let files = options.files.as_deref();
    let mut reader = Reader { library, files, loaded, statements: Vec::new(), includes: 0 };
    reader.add("", entries(&options.directives)?, 0)?;
    Ok(reader.statements)
}

/// Entries are lines of one text, so a directive may continue in the next entry.
fn entries(directives: &[String]) -> Result<Vec<Statement>, Error> {
    let (mut lines, mut places) = (Vec::new(), Vec::new());
    for (entry, number) in directives.iter().zip(1..) {
        let entry = entry.trim_start_matches('\u{feff}');
        let has_several = entry.lines().nth(1).is_some();
        for (text, line) in entry.lines().zip(1..) {
            lines.push(text);
            places.push(Place::Entry { number, line: has_several.then_some(line) });
        }
    }
    let place = |line: usize| places.get(line - 1).cloned().expect("each line has a place");
    seclang::parse(&lines.join("\n"), &place)
}

struct Reader<'a> {
    library: &'a Library,
    files: Option<&'a [OwnFile]>,
    loaded: &'a mut Loaded,
    statements: Vec<Statement>,
    includes: usize,
}

impl<'a> Reader<'a> {
    /// `from` is the path of the file that has the statements; empty for `directives`.
    fn add(&mut self, from: &str, statements: Vec<Statement>, depth: usize) -> Result<(), Error> {
        for mut statement in statements {
            let place = &statement.place;
            match &mut statement.directive {
                Directive::Include { pattern, is_optional } => {
                    let is_in_set = pattern.starts_with('@')
                        || is_preamble(pattern)
                        || !self.library.find(pattern).is_empty();
                    let files = self.named(from, pattern, is_in_set);
                    if !is_in_set || !files.is_empty() {
                        if files.is_empty() {
                            self.miss(place, pattern, *is_optional)?;
                        }
                        self.include(place, &files, depth)?;
                        continue;
                    }
                }
                Directive::Rule(
                    Some(Condition { operator: Operator::Compiled(source), .. }),
                    _,
                ) => {
                    self.attach_lists(from, source).map_err(|problem| place.error(problem))?;
                }
                _ => {}
            }
            self.statements.push(statement);
        }
        Ok(())
    }

    /// A name in `directives` means the rule set's file first; a name in a file means the one next to it first.
    fn named(&self, from: &str, name: &str, is_in_set: bool) -> Vec<&'a OwnFile> {
        let files = self.files.filter(|_| !(is_in_set && from.is_empty())).unwrap_or_default();
        files.iter().filter(|file| file.from == from && file.name == name).collect()
    }

    fn include(&mut self, place: &Place, files: &[&OwnFile], depth: usize) -> Result<(), Error> {
        for file in files {
            self.includes += 1;
            if self.includes > INCLUDES_MAX || depth > INCLUDE_DEPTH_MAX {
                return Err(place.error(Problem::Includes));
            }
            let text = content(file).map_err(|problem| place.error(problem))?;
            let name: Arc<str> = file.path.as_str().into();
            let statements = seclang::parse(text, &|line| Place::Own { name: name.clone(), line })?;
            self.add(&file.path, statements, depth + 1)?;
        }
        Ok(())
    }

    fn miss(&mut self, place: &Place, pattern: &str, is_optional: bool) -> Result<(), Error> {
        let problem = self.missing(pattern);
        if !is_optional {
            return Err(place.error(problem));
        }
        if self.files.is_none() && !pattern.starts_with("plugins/") {
            self.loaded.warn(format!("{place}: {problem}"));
        }
        Ok(())
    }

    fn missing(&self, name: &str) -> Problem {
        let name = name.to_owned();
        if self.files.is_some() { Problem::NoFile(name) } else { Problem::FilesNotAllowed(name) }
    }

    fn attach_lists(&self, from: &str, source: &mut Source) -> Result<(), Problem> {
        if !matches!(source.kind, Kind::PhraseFiles | Kind::NetworkFiles) {
            return Ok(());
        }
        for name in source.text.split_whitespace() {
            let is_in_set = name.starts_with('@') || self.library.data(name).is_some();
            match self.named(from, name, is_in_set).first() {
                Some(file) => source.own_lists.push((name.into(), content(file)?.into())),
                None if is_in_set => {}
                None => return Err(self.missing(name)),
            }
        }
        Ok(())
    }
}

fn content(file: &OwnFile) -> Result<&str, Problem> {
    file.content.as_deref().map_err(|reason| Problem::Unreadable(reason.clone()))
}
