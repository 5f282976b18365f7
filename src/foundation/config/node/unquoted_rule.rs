//! Explains the error that YAML makes of a router's rule without quotes, as in ``{rule: Header(`a`, `b`), service: c}``.

/// Within `{…}`, these characters end a value that has no quotes.
const FLOW_INDICATORS: [char; 5] = [',', '[', ']', '{', '}'];

/// What to add to a message about `line`, if YAML has misread a rule on it. `is_syntax_error` means that the line is
/// known to be invalid, so a table that began on an earlier line counts too. The rule is not quoted: it may hold a secret.
pub(super) fn remedy(line: &str, is_syntax_error: bool) -> Option<String> {
    let lower = line.to_ascii_lowercase();
    let (before, value) = lower.split_once("rule: ").or_else(|| lower.split_once("match: "))?;
    let rule = rule_at_start(value.trim_start())?;
    let is_flow = is_syntax_error || before.contains('{');
    let syntax = if rule.starts_with('!') {
        '!'
    } else {
        rule.chars().find(|it| is_flow && FLOW_INDICATORS.contains(it))?
    };
    Some(format!(
        "; YAML reads the `{syntax}` in this rule as syntax: put the whole rule in single quotes"
    ))
}

/// The rule as its author has meant it: up to the first `,` or `}` outside its parentheses and backticks.
fn rule_at_start(text: &str) -> Option<&str> {
    if text.starts_with(['\'', '"', '{', '[', '|', '>']) {
        return None;
    }
    let mut depth = 0_usize;
    let mut is_literal = false;
    let end = text.find(|character: char| {
        match character {
            '`' => is_literal = !is_literal,
            '(' if !is_literal => depth += 1,
            ')' if !is_literal => depth = depth.saturating_sub(1),
            _ => {}
        }
        !is_literal && depth == 0 && matches!(character, ',' | '}' | '#')
    });
    // A rule that is not closed has swallowed the rest of the line, and quotes would not repair it.
    text.get(..end.unwrap_or(text.len())).filter(|_| depth == 0 && !is_literal)
}

#[cfg(test)]
mod tests {
    use super::super::{Document, Format};
    use super::*;

    #[test]
    fn a_syntax_error_in_a_rule_says_to_quote_it_and_that_repairs_it() {
        for (rule, syntax) in [
            ("Host(`a`, `b`)", ','),
            ("Host(`a`) && Header(`b`, \"c\")", ','),
            ("PathRegexp(`^/a{2}`)", '{'),
            ("PathRegexp(`^/[a-z)]+`)", '['),
            ("!Host(`a`)", '!'),
        ] {
            for text in
                ["a: {rule: RULE, service: b}", "a: {\r\n  service: b,\r\n  rule: RULE\r\n }"]
            {
                let parse =
                    |rule: &str| Document::parse("a", &text.replace("RULE", rule), Format::Yaml);
                let message = parse(rule).unwrap_err().message;
                assert_eq!(
                    message.matches(&format!("reads the `{syntax}`")).count(),
                    1,
                    "{message}"
                );
                parse(&format!("'{rule}'")).unwrap();
            }
        }
    }

    #[test]
    fn a_rule_that_yaml_reads_whole_gets_no_remedy() {
        for line in [
            "a: {rule: Host(`a`), service: [b}",
            "a: {rule: 'Header(`a`, `b`)', servic: b}",
            "a: {rule: Host(`a`, service: b}",
            "  rule: Header(`a`, `b`)  # {a, b}",
        ] {
            assert_eq!(remedy(line, false), None, "{line}");
        }
    }
}
