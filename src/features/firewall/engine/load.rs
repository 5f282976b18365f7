//! Follows directives in their order: includes, defaults, chains, removals and updates.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use crate::{
    BodyLimit, Error, Library, Mode, Options, OverLimit, Place, Problem,
    body::{Bounds, XML_VALUES},
    library::{File, SETUP, SETUP_EXAMPLE},
    options::BODY_BYTES_MAX,
    own,
    rule::{Link, Rule},
    seclang::{
        self, Directive, Edit, Setting, Statement,
        action::{Action, Disruption, Selection},
        variable::Variable,
    },
};

pub(crate) const INCLUDES_MAX: usize = 4000;
pub(crate) const INCLUDE_DEPTH_MAX: usize = 16;
const WARNINGS_MAX: usize = 50;
/// Text costs far more to inspect than uploaded files do, so by default less of it is taken.
const NO_FILES_BYTES: usize = 1 << 20;

const SETUP_ID: u32 = 900_990;
const RULES: &str = "rules/*.conf";
/// The files of the rule set's plugins, in the order in which they load.
const PLUGINS: [&str; 3] =
    ["plugins/*-config.conf", "plugins/*-before.conf", "plugins/*-after.conf"];

const RECOMMENDED_NAME: &str = "@coraza.conf-recommended";
/// The ids are those that Coraza's users know and remove. Limits and the choice of a parser are defaults of the engine.
const RECOMMENDED: &str = r#"
SecRequestBodyAccess On
SecResponseBodyAccess On
SecRule REQBODY_ERROR "@eq 1" "id:200002,phase:2,t:none,deny,status:400,msg:'The body cannot be parsed: %{REQBODY_ERROR_MSG}'"
SecRule MULTIPART_STRICT_ERROR "@eq 1" "id:200003,phase:2,t:none,deny,status:400,msg:'The multipart body is ambiguous'"
"#;

pub(crate) struct Settings {
    pub(crate) mode: Option<Mode>,
    pub(crate) request_access: bool,
    pub(crate) request: BodyLimit,
    pub(crate) response_access: bool,
    pub(crate) response: BodyLimit,
    pub(crate) response_types: Vec<String>,
    pub(crate) bounds: Bounds,
    pub(crate) has_no_files_limit: bool,
    /// The limit of a request's body, if an option or a directive sets one.
    pub(crate) configured_bytes: Option<usize>,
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
            bounds: Bounds {
                values: 10_000,
                xml_values: XML_VALUES,
                depth: 128,
                no_files_bytes: usize::MAX,
            },
            has_no_files_limit: false,
            configured_bytes: None,
        }
    }
}

impl Settings {
    fn set(&mut self, setting: Setting) {
        match setting {
            Setting::Engine(mode) => self.mode = Some(mode),
            Setting::RequestAccess(access) => self.request_access = access,
            Setting::RequestLimit(bytes) if bytes > BODY_BYTES_MAX => {
                self.configured_bytes = Some(bytes);
            }
            Setting::RequestLimit(bytes) => {
                self.configured_bytes = Some(bytes);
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
    /// Whether own directives ask for responses to be inspected.
    pub(crate) has_own_response_rules: bool,
    /// Whether any directive says `SecRuleEngine On`.
    pub(crate) has_engine_on: bool,
}

impl Loaded {
    pub(crate) fn warn(&mut self, warning: String) {
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }
}

pub(crate) fn load(library: &Library, options: &Options) -> Result<Loaded, Error> {
    if options.crs_enabled && library.is_empty() {
        return Err(Error::NotInstalled);
    }
    let mut loaded = Loaded::default();
    let own = own::read(library, options, &mut loaded)?;
    let includes = |folder: &str| {
        own.iter().any(|statement| {
            matches!(&statement.directive, Directive::Include { pattern, .. }
                if library.find(pattern).iter().any(|file| file.name.starts_with(folder)))
        })
    };
    let mut loader = Loader {
        library,
        own: &own,
        crs_enabled: options.crs_enabled,
        adds_plugins: !includes("plugins/"),
        plugins: HashSet::new(),
        loaded,
        defaults: HashMap::new(),
        unused_defaults: BTreeMap::new(),
        ids: HashMap::new(),
        order: 0,
        includes: 0,
        depth: 0,
    };
    if options.crs_enabled && !includes("rules/") {
        loader.automatic()?;
    } else {
        loader.follow(&own)?;
    }
    loader.warn_of_unused();
    loader.loaded.settings.overrule(options);
    Ok(loader.loaded)
}

fn is_setup(pattern: &str) -> bool {
    matches!(pattern.trim_start_matches('@'), SETUP | SETUP_EXAMPLE)
}

pub(crate) fn is_preamble(pattern: &str) -> bool {
    pattern == RECOMMENDED_NAME || is_setup(pattern)
}

struct Loader<'a> {
    library: &'a Library,
    own: &'a [Statement],
    crs_enabled: bool,
    /// Whether plugins load with the whole rule set: they do, unless own directives choose among them.
    adds_plugins: bool,
    /// The files of plugins that are loaded.
    plugins: HashSet<Arc<str>>,
    loaded: Loaded,
    /// By phase.
    defaults: HashMap<u8, Vec<Action>>,
    /// By phase, own defaults that no rule has followed yet.
    unused_defaults: BTreeMap<u8, Place>,
    ids: HashMap<u32, Place>,
    order: usize,
    includes: usize,
    depth: usize,
}

impl Loader<'_> {
    fn automatic(&mut self) -> Result<(), Error> {
        let (after, before): (Vec<_>, Vec<_>) = self
            .own
            .iter()
            .filter(|it| !matches!(&it.directive, Directive::Include { pattern, .. } if is_preamble(pattern)))
            .cloned()
            .partition(|statement| matches!(statement.directive, Directive::Edit(..)));
        self.loaded.is_automatic = true;
        self.loaded.settings.bounds.no_files_bytes = NO_FILES_BYTES;
        self.recommended()?;
        if !self.own.iter().any(is_setup_rule) {
            self.setup()?;
        }
        self.whole_set(&before)?;
        self.follow(&after)
    }

    /// All rules and plugins, with `own` between the settings of the plugins and their rules.
    fn whole_set(&mut self, own: &[Statement]) -> Result<(), Error> {
        let [config, before, after] = PLUGINS;
        self.files(config)?;
        self.follow(own)?;
        for pattern in [before, RULES, after] {
            self.files(pattern)?;
        }
        Ok(())
    }

    /// A copy of another engine's recommended file has these rules too, under their ids, and takes their place.
    fn recommended(&mut self) -> Result<(), Error> {
        let place = |line| Place::File { name: RECOMMENDED_NAME.into(), line };
        let mut statements = seclang::parse(RECOMMENDED, &place)?;
        let own: Vec<_> = self.own.iter().filter_map(subject).collect();
        statements.retain(|statement| {
            subject(statement).is_none_or(|(id, variable)| {
                !(own.iter().any(|it| it.0 == id) && own.iter().any(|it| it.1 == variable))
            })
        });
        self.follow(&statements)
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
                "SecAction id:{SETUP_ID},phase:1,pass,nolog,setvar:tx.crs_setup_version={version}"
            ),
        )
    }

    /// Tells whether there was any.
    fn files(&mut self, pattern: &str) -> Result<bool, Error> {
        let files = self.library.find(pattern);
        self.load_files(&files)?;
        Ok(!files.is_empty())
    }

    fn load_files(&mut self, files: &[&File]) -> Result<(), Error> {
        self.includes += files.len();
        self.depth += 1;
        for file in files {
            if !file.name.starts_with("plugins/") || self.plugins.insert(file.name.clone()) {
                self.follow(file.statements()?)?;
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn include(&mut self, place: &Place, pattern: &str, is_optional: bool) -> Result<(), Error> {
        let library = self.library;
        let mut files = library.find(pattern);
        if pattern == RECOMMENDED_NAME {
            // Differs: Coraza's file turns an earlier `SecRuleEngine On` back to `DetectionOnly`.
            return self.recommended();
        } else if !self.crs_enabled && (pattern.starts_with('@') || !files.is_empty()) {
            return Err(place.error(Problem::NotEnabled(pattern.to_owned())));
        } else if self.includes > INCLUDES_MAX || self.depth > INCLUDE_DEPTH_MAX {
            return Err(place.error(Problem::Includes));
        } else if is_setup(pattern) {
            return self.setup();
        } else if files.is_empty() && !is_optional {
            return Err(place.error(Problem::NoFile(pattern.to_owned())));
        }
        if place.is_own() {
            self.loaded.has_own_response_rules |= pattern.contains("RESPONSE-");
            let names =
                |files: &[&File]| files.iter().map(|it| it.name.clone()).collect::<Vec<_>>();
            if self.loaded.is_automatic {
                // They load in their proper places anyway.
                let plugins = names(&PLUGINS.map(|pattern| library.find(pattern)).concat());
                files.retain(|file| !plugins.contains(&file.name));
            } else if self.adds_plugins && names(&files) == names(&library.find(RULES)) {
                return self.whole_set(&[]);
            }
        }
        self.load_files(&files)
    }

    fn warn_of_unused(&mut self) {
        for place in std::mem::take(&mut self.unused_defaults).values() {
            self.warn_of_defaults(place);
        }
        for file in self.library.find("plugins/*.conf") {
            let is_placeholder = || file.statements().is_ok_and(<[Statement]>::is_empty);
            if self.crs_enabled && !self.plugins.contains(&file.name) && !is_placeholder() {
                let name = &file.name;
                self.loaded
                    .warn(format!("the rule set's `{name}` is not loaded: add `Include {name}`"));
            }
        }
    }

    fn warn_of_defaults(&mut self, place: &Place) {
        self.loaded.warn(format!(
            "{place}: `SecDefaultAction` applies to no rule: put it right before the rules of its phase"
        ));
    }

    fn set_defaults(&mut self, place: &Place, actions: &[Action]) {
        let phase = phase(actions);
        self.defaults.insert(phase, actions.to_vec());
        let replaced = self.unused_defaults.remove(&phase);
        // Defaults that only log are common for all five phases, and protect nothing.
        let refuses =
            |it: &Action| matches!(it, Action::Disrupt(Disruption::Deny | Disruption::Redirect(_)));
        if place.is_own() && actions.iter().any(refuses) {
            self.unused_defaults.insert(phase, place.clone());
        }
        if let Some(replaced) = replaced {
            self.warn_of_defaults(&replaced);
        }
    }

    fn set(&mut self, place: &Place, setting: &Setting) {
        self.loaded.has_engine_on |= matches!(setting, Setting::Engine(Mode::Block));
        self.loaded.has_own_response_rules |=
            place.is_own() && matches!(setting, Setting::ResponseAccess(true));
        if matches!(setting, Setting::RequestLimit(bytes) if *bytes > BODY_BYTES_MAX) {
            self.loaded.warn(format!(
                "{place}: a limit above 1 GiB applies only to files that stream; bodies that are inspected in full keep their limits"
            ));
        }
        self.loaded.settings.set(setting.clone());
    }

    fn warn_of_actions(&mut self, place: &Place, actions: &[Action]) {
        for action in actions.iter().filter(|_| place.is_own()) {
            if let Action::WithoutEffect(what) = action {
                self.loaded.warn(format!("{place}: {what} has no effect here"));
            } else if let Action::Message(message) = action
                && let Some(name) = message.unknown()
            {
                let name = name.escape_debug();
                self.loaded
                    .warn(format!("{place}: `msg` omits unknown variables, such as `{name}`"));
            }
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
                    self.unused_defaults.remove(&rule.phase);
                    self.warn_of_actions(place, actions);
                    let mut is_open = chains(actions);
                    while is_open {
                        is_open = extend_chain(&mut rule, place, rest.next())?;
                    }
                    self.add(rule, place).map_err(|problem| place.error(problem))?;
                }
                Directive::DefaultAction(actions) => self.set_defaults(place, actions),
                Directive::Marker(name) => self.loaded.markers.push((name.clone(), self.order)),
                Directive::Include { pattern, is_optional } => {
                    self.include(place, pattern, *is_optional)?;
                }
                Directive::Edit(selection, edit) => self.edit(place, selection, edit),
                Directive::Set(setting) => self.set(place, setting),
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
        if matches!(rule.phase, 3 | 4) && place.is_own() {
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
        if !is_used && place.is_own() {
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

/// The id of a rule, and the first variable that it reads.
fn subject(statement: &Statement) -> Option<(u32, Variable)> {
    let Directive::Rule(Some(condition), actions) = &statement.directive else { return None };
    let id =
        actions.iter().find_map(|it| if let Action::Id(id) = it { Some(*id) } else { None })?;
    Some((id, condition.targets.included.first()?.variable))
}

/// Whether it is the rule by which a copy of `crs-setup.conf` announces itself.
fn is_setup_rule(statement: &Statement) -> bool {
    let Directive::Rule(_, actions) = &statement.directive else { return false };
    actions.iter().any(|action| matches!(action, Action::Id(SETUP_ID)))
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
