//! `pontoon completion`: a script for a shell, with the commands and Traefik's flags.

use clap::{Arg, ArgAction, Command};
use clap_complete::Shell;
use pontoon_startup::flags::{self, Flag, NAME};

/// Bash puts a space behind a word, where a flag goes on with `=`.
const WITHOUT_SPACE: &str = r#"
_pontoon_flags() {
    _pontoon "$@"
    if [[ ${COMPREPLY[0]-} == --*.* ]]; then compopt -o nospace 2>/dev/null || true; fi
}
complete -F _pontoon_flags -o bashdefault -o default pontoon"#;

pub(super) fn script(command: Command, shell: Shell) -> String {
    let flags = flags::all();
    // Brackets mean something else to each shell.
    let flags = flags.iter().filter(|flag| !flag.path.contains('['));
    let flags = flags.flat_map(arguments);
    let (mut command, more) = match shell {
        Shell::Fish => (command, flags.map(|flag| for_fish(&flag)).collect()),
        Shell::Bash => (command.args(flags), WITHOUT_SPACE.to_owned()),
        _ => (command.args(flags), String::new()),
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "pontoon", &mut script);
    format!("{}{more}", String::from_utf8_lossy(&script))
}

/// clap would hand the flag to fish's `argparse`, which refuses dots: then nothing at all is completed.
fn for_fish(flag: &Arg) -> String {
    let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    let help = super::output::quoted(&help);
    let without_command = r#"'string match -q -- "-*" (commandline -op)[2]'"#;
    format!("complete -c pontoon -n {without_command} -l {} -d {help}\n", flag.get_id())
}

/// The flag under each of the names that most people choose.
fn arguments(flag: &Flag) -> impl Iterator<Item = Arg> {
    let names: &[&str] = match flag.path.split_once('.') {
        Some(("entryPoints", _)) => &["web", "websecure"],
        Some(("certificatesResolvers", _)) => &["letsencrypt"],
        _ => &[NAME],
    };
    names.iter().map(|name| {
        // clap wants names that live for ever; the program ends once the script is printed.
        let long: &'static str = flag.path.replacen(NAME, name, 1).leak();
        let help = flag.description.split(". ").next().unwrap_or_default().replace('`', "");
        let action = if flag.is_switch { ArgAction::SetTrue } else { ArgAction::Set };
        Arg::new(long).long(long).help(help).action(action)
    })
}
