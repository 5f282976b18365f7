//! `pontoon man`: the manual page, in man(7)'s markup, made of the help texts and of the options' descriptions.

use clap::{Arg, Command};
use pontoon_startup::flags;

const END: &str = r".SH ENVIRONMENT
.TP
.B TRAEFIK_*
Any flag, in upper case and with underscores for dots.
.TP
.B PONTOON_TOKEN
The API token for commands that query a peer.
.TP
.B NO_COLOR
Disables colored output.
.SH FILES
The startup configuration is the first file named pontoon or traefik, with .toml, .yaml or .yml, in
/etc/pontoon, /etc/traefik, $XDG_CONFIG_HOME, $HOME/.config or the working directory.
.SH EXIT STATUS
0 on success, 1 on failure, 2 on a usage error, unless a command documents otherwise.";

pub(super) fn page(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    let mut lines = vec![
        format!(".TH PONTOON 1 \"\" \"Pontoon {}\"\n.nh\n.ad l", env!("CARGO_PKG_VERSION")),
        format!(".SH NAME\npontoon \\- {}", escaped(&text(root.get_about()))),
        format!(".SH SYNOPSIS\n{}", usage(&mut root)),
        format!(".SH DESCRIPTION\n{}", paragraphs(&text(root.get_after_help()))),
        ".SH COMMANDS".to_owned(),
    ];
    add_commands(&mut root, &mut lines);
    lines.push(".SH FLAGS\nFlags are case-insensitive. NAME is a name that you choose.".to_owned());
    for flag in flags::all() {
        let value = if flag.is_switch { "" } else { "=VALUE" };
        lines.push(item(&format!("--{}{value}", flag.path), &flag.description));
    }
    lines.push(END.to_owned());
    lines.join("\n")
}

fn add_commands(parent: &mut Command, lines: &mut Vec<String>) {
    for command in parent.get_subcommands_mut().filter(|command| !command.is_hide_set()) {
        lines.push(format!(".SS {}", escaped(command.get_bin_name().unwrap_or_default())));
        lines.push(usage(command));
        lines.push(format!(
            ".PP\n{}",
            paragraphs(&text(command.get_long_about().or(command.get_about())))
        ));
        lines.extend(command.get_arguments().filter(|it| !it.is_hide_set()).map(argument));
        lines.extend(
            command.get_after_help().map(|it| format!(".PP\n{}", paragraphs(&it.to_string()))),
        );
        add_commands(command, lines);
    }
}

fn usage(command: &mut Command) -> String {
    let usage = command.render_usage().to_string();
    let forms = usage.trim_start_matches("Usage:").lines().map(|form| escaped(form.trim()));
    forms.collect::<Vec<_>>().join("\n.br\n")
}

fn argument(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let default =
        argument.get_default_values().first().filter(|_| argument.get_action().takes_values());
    let default =
        default.map(|value| format!(" (default: {})", value.display())).unwrap_or_default();
    item(&format!("{short}{argument}"), &format!("{}{default}", text(argument.get_help())))
}

fn item(name: &str, description: &str) -> String {
    // A long flag may be broken behind its dots.
    format!(".TP\n\\fB{}\\fR\n{}", escaped(name).replace('.', r".\:"), escaped(description))
}

/// Prose is filled; lines that are indented stay as they are.
fn paragraphs(text: &str) -> String {
    let marked = |line: &str| match line.chars().next() {
        None => ".PP".to_owned(),
        Some(' ') => format!(".nf\n{}\n.fi", escaped(line)),
        Some(_) => escaped(line),
    };
    text.lines().map(marked).collect::<Vec<_>>().join("\n")
}

fn text(styled: Option<&clap::builder::StyledStr>) -> String {
    styled.map(ToString::to_string).unwrap_or_default()
}

/// A line that is no request, and whose dashes and quotes can be copied to a shell.
fn escaped(line: &str) -> String {
    let written = line.chars().map(|character| match character {
        '\\' => r"\e".to_owned(),
        '-' => r"\-".to_owned(),
        '\'' => r"\(aq".to_owned(),
        '`' => r"\(ga".to_owned(),
        _ if character.is_ascii() => character.to_string(),
        _ => format!(r"\[u{:04X}]", u32::from(character)),
    });
    let guard = if line.starts_with('.') { r"\&" } else { "" };
    format!("{guard}{}", written.collect::<String>())
}
