//! `pontoon completion`: generates a shell completion script for the commands and for Traefik's startup flags.

use clap::{Arg, ArgAction, Command};
use clap_complete::Shell;
use pontoon_startup::flags::{self, Flag, NAME};

/// Appended to the script for Bash, so that it adds no space after a startup flag, which continues with `=`.
const BASH_NO_SPACE: &str = r#"
_pontoon_flags() {
    _pontoon "$@"
    if [[ ${COMPREPLY[0]-} == --*.* ]]; then compopt -o nospace 2>/dev/null || true; fi
}
complete -F _pontoon_flags -o bashdefault -o default pontoon"#;

pub(super) fn script(command: Command, shell: Shell) -> String {
    let flags = flags::all();

    // Skip the flags with a list index, because each shell gives brackets a meaning of its own.
    let flags = flags.iter().filter(|flag| !flag.path.contains('['));
    let flags = flags.flat_map(to_arguments);
    let (mut command, appendix) = match shell {
        Shell::Fish => (command, flags.map(|flag| fish_completion(&flag)).collect()),
        Shell::Bash => (command.args(flags), BASH_NO_SPACE.to_owned()),
        _ => (command.args(flags), String::new()),
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "pontoon", &mut script);
    format!("{}{appendix}", String::from_utf8_lossy(&script))
}

/// Builds fish's completion for one startup flag by hand. clap would pass the flag to fish's `argparse`, which rejects
/// dots, and then nothing at all would be completed.
fn fish_completion(flag: &Arg) -> String {
    let help = flag.get_help().map_or_default(ToString::to_string);
    let help = super::output::quoted(&help);
    // Startup flags are offered only without a subcommand, that is, if the first argument begins with a dash.
    let without_command = r#"'string match -q -- "-*" (commandline -op)[2]'"#;
    format!("complete -c pontoon -n {without_command} -l {} -d {help}\n", flag.get_id())
}

/// Converts a startup flag to clap arguments. If its path has a user-chosen name, there is one argument for each of the
/// most common names, such as `web` and `websecure`.
fn to_arguments(flag: &Flag) -> impl Iterator<Item = Arg> {
    let names: &[&str] = match flag.path.split_once('.') {
        Some(("entryPoints", _)) => &["web", "websecure"],
        Some(("certificatesResolvers", _)) => &["letsencrypt"],
        _ => &[NAME],
    };
    names.iter().map(|name| {
        // clap needs `'static` names. The leak is harmless, because the program ends once the script is printed.
        let long: &'static str = flag.path.replacen(NAME, name, 1).leak();
        let help = flag.description.split(". ").next().unwrap_or_default().replace('`', "");
        let action = if flag.is_switch { ArgAction::SetTrue } else { ArgAction::Set };
        Arg::new(long).long(long).help(help).action(action)
    })
}
