//! `pontoon man`: generates the manual page, in man(7) markup, from the commands' help texts and the descriptions of
//! the startup options.

use clap::{Arg, Command};
use pontoon_startup::flags;

/// The fixed sections at the end of the page.
const CLOSING_SECTIONS: &str = r".SH ENVIRONMENT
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

/// Renders the whole page for the command tree `root`.
pub(super) fn page(root: Command) -> String {
    let mut root = root.disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    let mut lines = vec![
        format!(".TH PONTOON 1 \"\" \"Pontoon {}\"\n.nh\n.ad l", env!("CARGO_PKG_VERSION")),
        format!(".SH NAME\npontoon \\- {}", escape_roff(&unstyled(root.get_about()))),
        format!(".SH SYNOPSIS\n{}", usage(&mut root)),
        format!(".SH DESCRIPTION\n{}", paragraphs(&unstyled(root.get_after_help()))),
        ".SH COMMANDS".to_owned(),
    ];
    add_commands(&mut root, &mut lines);
    lines.push(".SH FLAGS\nFlags are case-insensitive. NAME is a name that you choose.".to_owned());
    for flag in flags::all() {
        let value = if flag.is_switch { "" } else { "=VALUE" };
        lines.push(tagged_paragraph(&format!("--{}{value}", flag.path), &flag.description));
    }
    lines.push(CLOSING_SECTIONS.to_owned());
    lines.join("\n")
}

/// Appends a subsection for each visible subcommand of `parent`, recursively.
fn add_commands(parent: &mut Command, lines: &mut Vec<String>) {
    for command in parent.get_subcommands_mut().filter(|command| !command.is_hide_set()) {
        lines.push(format!(".SS {}", escape_roff(command.get_bin_name().unwrap_or_default())));
        lines.push(usage(command));
        lines.push(format!(
            ".PP\n{}",
            paragraphs(&unstyled(command.get_long_about().or(command.get_about())))
        ));
        lines.extend(
            command.get_arguments().filter(|argument| !argument.is_hide_set()).map(argument_item),
        );
        lines.extend(
            command.get_after_help().map(|help| format!(".PP\n{}", paragraphs(&help.to_string()))),
        );
        add_commands(command, lines);
    }
}

/// Renders the usage of `command`, with a line break between its forms.
fn usage(command: &mut Command) -> String {
    let usage = command.render_usage().to_string();
    let forms = usage.trim_start_matches("Usage:").lines().map(|form| escape_roff(form.trim()));
    forms.collect::<Vec<_>>().join("\n.br\n")
}

/// Renders one argument, with its help text and its default value.
fn argument_item(argument: &Arg) -> String {
    let short = argument.get_short().map_or_default(|short| format!("-{short}, "));
    let default = if argument.get_action().takes_values() {
        argument.get_default_values().first()
    } else {
        None
    };
    let default = default.map_or_default(|value| format!(" (default: {})", value.display()));
    tagged_paragraph(
        &format!("{short}{argument}"),
        &format!("{}{default}", unstyled(argument.get_help())),
    )
}

/// Renders a tagged paragraph: `name` in bold, with `description` below it.
fn tagged_paragraph(name: &str, description: &str) -> String {
    // `\:` allows a line break after each dot of a long flag.
    format!(".TP\n\\fB{}\\fR\n{}", escape_roff(name).replace('.', r".\:"), escape_roff(description))
}

/// Renders a help text. Prose is reflowed, indented lines stay as they are, and an empty line begins a paragraph.
fn paragraphs(text: &str) -> String {
    let render_line = |line: &str| match line.chars().next() {
        None => ".PP".to_owned(),
        Some(' ') => format!(".nf\n{}\n.fi", escape_roff(line)),
        Some(_) => escape_roff(line),
    };
    text.lines().map(render_line).collect::<Vec<_>>().join("\n")
}

fn unstyled(styled: Option<&clap::builder::StyledStr>) -> String {
    styled.map_or_default(ToString::to_string)
}

/// Escapes a line of text, so that roff does not take it for a request, and its dashes and quotes can be copied to a
/// shell.
fn escape_roff(line: &str) -> String {
    let escaped = line.chars().map(|character| match character {
        '\\' => r"\e".to_owned(),
        '-' => r"\-".to_owned(),
        '\'' => r"\(aq".to_owned(),
        '`' => r"\(ga".to_owned(),
        _ if character.is_ascii() => character.to_string(),
        _ => format!(r"\[u{:04X}]", u32::from(character)),
    });
    let guard = if line.starts_with('.') { r"\&" } else { "" };
    format!("{guard}{}", escaped.collect::<String>())
}
