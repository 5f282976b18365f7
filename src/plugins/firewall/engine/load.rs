//! Follows directives in their order: includes, defaults, chains, removals and updates.

use std::collections::HashMap;

use crate::{
    BodyLimit, Error, Library, Mode, Options, OverLimit, Place, Problem,
    body::Bounds,
    library::{SETUP, SETUP_EXAMPLE},
    rule::{Link, Rule},
    seclang::{
        self, Directive, Edit, Setting, Statement,
        action::{Action, Selection},
    },
};

const INCLUDES_MAX: usize = 4000;
const INCLUDE_DEPTH_MAX: usize = 16;
const WARNINGS_MAX: usize = 50;
/// Text costs far more to inspect than uploaded files do, so by default less of it is taken.
const NO_FILES_BYTES: usize = 1 << 20;

const RECOMMENDED_NAME: &str = "@coraza.conf-recommended";
/// The ids are those that Coraza's users know and remove. Limits and the choice of a parser are defaults of the engine.
const RECOMMENDED: &str = r#"
SecRequestBodyAccess On
SecResponseBodyAccess On
SecRule REQBODY_ERROR "@eq 1" "id:200002,phase:2,t:none,deny,status:400,msg:'The body cannot be parsed: %{REQBODY_ERROR_MSG}'"
SecRule MULTIPART_STRICT_ERROR "@eq 1" "id:200003,phase:2,t:none,deny,status:400,msg:'The multipart body is ambiguous'"
"#;

pub(crate) struct Settings {
    pub mode: Option<Mode>,
    pub(crate) request_access: bool,
    pub(crate) request: BodyLimit,
    pub(crate) response_access: bool,
    pub(crate) response: BodyLimit,
    pub(crate) response_types: Vec<String>,
    pub(crate) bounds: Bounds,
    has_no_files_limit: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            mode: None,
            request_access: false,
            request: BodyLimit { bytes: 13_107_200, over: OverLimit::Refuse },
            response_access: false,
            response: BodyLimit { bytes: 512 << 10, over: OverLimit::Pass },
            response_types: ["text/plain", "text/html", "text/xml"].map(String::from).into(),
            bounds: Bounds { values: 10_000, depth: 128, no_files_bytes: usize::MAX },
            has_no_files_limit: false,
        }
    }
}

impl Settings {
    fn set(&mut self, setting: Setting) {
        match setting {
            Setting::Engine(mode) => self.mode = Some(mode),
            Setting::RequestAccess(access) => self.request_access = access,
            Setting::RequestLimit(bytes) => {
                self.request.bytes = bytes;
                if !self.has_no_files_limit {
                    self.bounds.no_files_bytes = bytes;
                }
            }
            Setting::RequestOver(over) => self.request.over = over,
            Setting::NoFilesLimit(bytes) => {
                self.bounds.no_files_bytes = bytes;
                self.has_no_files_limit = true;
            }
            Setting::ResponseAccess(access) => self.response_access = access,
            Setting::ResponseLimit(bytes) => self.response.bytes = bytes,
            Setting::ResponseOver(over) => self.response.over = over,
            Setting::ResponseTypes(types) => self.response_types.extend(types),
            Setting::ClearResponseTypes => self.response_types.clear(),
            Setting::Arguments(values) => self.bounds.values = values,
            Setting::Depth(depth) => self.bounds.depth = depth,
        }
    }

    fn overrule(&mut self, options: &Options) {
        self.mode = options.mode.or(self.mode);
        self.request.over = options.over_limit.unwrap_or(self.request.over);
        self.response_access &= options.response_check;
        if let Some(bytes) = options.body_limit {
            self.request_access = true;
            self.set(Setting::RequestLimit(bytes));
        }
    }
}

#[derive(Default)]
pub(crate) struct Loaded {
    pub(crate) rules: Vec<Rule>,
    /// Names of markers, with the order of the rule that follows each.
    pub(crate) markers: Vec<(String, usize)>,
    pub(crate) settings: Settings,
    pub(crate) warnings: Vec<String>,
    /// Whether the whole rule set was loaded without a directive that includes it.
    pub(crate) is_automatic: bool,
    /// Whether `directives` have a rule of phase 3 or 4.
    pub(crate) has_own_response_rules: bool,
}

impl Loaded {
    pub(crate) fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

pub(crate) fn load(library: &Library, options: &Options) -> Result<Loaded, Error> {
    let mut own = Vec::new();
    for (index, text) in options.directives.iter().enumerate() {
        own.extend(seclang::parse(text, &|_| Place::Entry(index + 1))?);
    }
    if options.crs_enabled && library.is_empty() {
        return Err(Error::NotInstalled);
    }
    let mut loader = Loader {
        library,
        crs_enabled: options.crs_enabled,
        loaded: Loaded::default(),
        defaults: HashMap::new(),
        ids: HashMap::new(),
        order: 0,
        includes: 0,
        depth: 0,
    };
    let includes_rules = own.iter().any(|statement| matches!(&statement.directive, Directive::Include { pattern, .. } if !is_preamble(pattern)));
    if options.crs_enabled && !includes_rules {
        loader.automatic(own)?;
    } else {
        loader.follow(&own)?;
    }
    loader.loaded.settings.overrule(options);
    Ok(loader.loaded)
}

fn is_setup(pattern: &str) -> bool {
    matches!(pattern.trim_start_matches('@'), SETUP | SETUP_EXAMPLE)
}

fn is_preamble(pattern: &str) -> bool {
    pattern == RECOMMENDED_NAME || is_setup(pattern)
}

struct Loader<'a> {
    library: &'a Library,
    crs_enabled: bool,
    loaded: Loaded,
    /// By phase.
    defaults: HashMap<u8, Vec<Action>>,
    ids: HashMap<u32, Place>,
    order: usize,
    includes: usize,
    depth: usize,
}

impl Loader<'_> {
    fn automatic(&mut self, mut own: Vec<Statement>) -> Result<(), Error> {
        own.retain(|statement| !matches!(statement.directive, Directive::Include { .. }));
        let (after, before): (Vec<_>, Vec<_>) = own
            .into_iter()
            .partition(|statement| matches!(statement.directive, Directive::Edit(..)));
        self.loaded.is_automatic = true;
        self.loaded.settings.bounds.no_files_bytes = NO_FILES_BYTES;
        self.built_in(RECOMMENDED_NAME, RECOMMENDED)?;
        self.setup()?;
        self.files("plugins/*-config.conf")?;
        self.follow(&before)?;
        for pattern in ["plugins/*-before.conf", "rules/*.conf", "plugins/*-after.conf"] {
            self.files(pattern)?;
        }
        self.follow(&after)
    }

    fn built_in(&mut self, name: &str, text: &str) -> Result<(), Error> {
        self.follow(&seclang::parse(text, &|line| Place::File { name: name.into(), line })?)
    }

    /// A `rules` folder may come alone. Its rules have defaults for everything, but refuse to run without a setup.
    fn setup(&mut self) -> Result<(), Error> {
        if self.files(SETUP)? {
            return Ok(());
        }
        let version = self.library.version().unwrap_or("400").replace('.', "");
        self.built_in(
            SETUP,
            &format!(
                "SecAction id:900990,phase:1,pass,nolog,setvar:tx.crs_setup_version={version}"
            ),
        )
    }

    /// Tells whether there was any.
    fn files(&mut self, pattern: &str) -> Result<bool, Error> {
        let files = self.library.find(pattern);
        self.includes += files.len();
        self.depth += 1;
        for file in &files {
            self.follow(file.statements()?)?;
        }
        self.depth -= 1;
        Ok(!files.is_empty())
    }

    fn include(&mut self, place: &Place, pattern: &str, is_optional: bool) -> Result<(), Error> {
        if pattern == RECOMMENDED_NAME {
            // Differs: Coraza's file turns an earlier `SecRuleEngine On` back to `DetectionOnly`.
            self.built_in(RECOMMENDED_NAME, RECOMMENDED)
        } else if !self.crs_enabled
            && (pattern.starts_with('@') || !self.library.find(pattern).is_empty())
        {
            Err(place.error(Problem::NotEnabled(pattern.to_owned())))
        } else if self.includes > INCLUDES_MAX || self.depth > INCLUDE_DEPTH_MAX {
            Err(place.error(Problem::Includes))
        } else if is_setup(pattern) {
            self.setup()
        } else if self.files(pattern)? || is_optional {
            Ok(())
        } else {
            Err(place.error(Problem::NoFile(pattern.to_owned())))
        }
    }

    fn follow(&mut self, statements: &[Statement]) -> Result<(), Error> {
        let mut rest = statements.iter();
        while let Some(Statement { place, directive }) = rest.next() {
            match directive {
                Directive::Rule(condition, actions) => {
                    let defaults =
                        self.defaults.get(&phase(actions)).map_or(&[][..], Vec::as_slice);
                    let mut rule = Rule::new(
                        Link::new(place.clone(), condition.clone()),
                        defaults,
                        self.order,
                    );
                    rule.apply(0, actions);
                    let mut is_open = chains(actions);
                    while is_open {
                        is_open = extend_chain(&mut rule, place, rest.next())?;
                    }
                    self.add(rule, place).map_err(|problem| place.error(problem))?;
                }
                Directive::DefaultAction(actions) => {
                    self.defaults.insert(phase(actions), actions.clone());
                }
                Directive::Marker(name) => self.loaded.markers.push((name.clone(), self.order)),
                Directive::Include { pattern, is_optional } => {
                    self.include(place, pattern, *is_optional)?;
                }
                Directive::Edit(selection, edit) => self.edit(place, selection, edit),
                Directive::Set(setting) => self.loaded.settings.set(setting.clone()),
                Directive::WithoutEffect(name) => self
                    .loaded
                    .warn(format!("{place}: `{}` has no effect here", name.escape_debug())),
                Directive::Remark => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, rule: Rule, place: &Place) -> Result<(), Problem> {
        if rule.id == 0 {
            return Err(Problem::NoId);
        }
        if let Some(first) = self.ids.insert(rule.id, place.clone()) {
            return Err(Problem::DuplicateId { id: rule.id, first });
        }
        if matches!(rule.phase, 3 | 4) && matches!(place, Place::Entry(_)) {
            self.loaded.has_own_response_rules = true;
        }
        self.order += 1;
        self.loaded.rules.push(rule);
        Ok(())
    }

    fn edit(&mut self, place: &Place, selection: &Selection, edit: &Edit) {
        let mut is_used = false;
        self.loaded.rules.retain_mut(|rule| {
            if !rule.is_in(selection) {
                return true;
            }
            is_used = true;
            match edit {
                Edit::Remove => {
                    self.ids.remove(&rule.id);
                    return false;
                }
                Edit::Actions(actions) => rule.apply(0, actions),
                Edit::Targets(targets) => {
                    if let Some(Link { condition: Some(condition), .. }) = rule.links.first_mut() {
                        condition.targets.included.extend_from_slice(&targets.included);
                        condition.targets.excepted.extend_from_slice(&targets.excepted);
                    }
                }
            }
            true
        });
        if !is_used && matches!(place, Place::Entry(_)) {
            self.loaded.warn(format!("{place}: it names no rule that is loaded before it"));
        }
    }
}

fn phase(actions: &[Action]) -> u8 {
    actions
        .iter()
        .rev()
        .find_map(|action| if let Action::Phase(phase) = action { Some(*phase) } else { None })
        .unwrap_or(2)
}

fn chains(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Chain))
}

/// Tells whether yet another link follows.
fn extend_chain(rule: &mut Rule, start: &Place, next: Option<&Statement>) -> Result<bool, Error> {
    let Some(Statement { place, directive: Directive::Rule(condition, actions) }) = next else {
        return Err(start.error(Problem::OpenChain));
    };
    if actions.iter().any(|action| {
        matches!(
            action,
            Action::Id(_) | Action::Phase(_) | Action::Disrupt(_) | Action::Block | Action::Skip(_)
        )
    }) {
        return Err(place.error(Problem::ActionInChain));
    }
    rule.links.push(Link::new(place.clone(), condition.clone()));
    rule.apply(rule.links.len() - 1, actions);
    Ok(chains(actions))
}
