//! A recursive descent parser for JSONPath templates.

use piecework_json::Value;

use super::{Comparison, MAX_STEPS, Operand, PathStep, TemplateNode};

struct Parser<'a> {
    text: &'a str,
    position: usize,
    filter_depth: usize,
}

/// Parses a complete template.
///
/// # Errors
///
/// Returns a message with the position of the syntax error.
pub fn parse_template(text: &str) -> Result<Vec<TemplateNode>, String> {
    let mut parser = Parser { text, position: 0, filter_depth: 0 };
    let nodes = parser.parse_nodes(0)?;
    if parser.position < text.len() {
        return Err(parser.format_error("{end} without {range}"));
    }
    Ok(nodes)
}

impl<'a> Parser<'a> {
    fn format_error(&self, message: &str) -> String {
        format!(
            "jsonpath {:?}: {message} at character {}",
            self.text,
            self.text[..self.position].chars().count() + 1
        )
    }

    fn rest(&self) -> &'a str {
        &self.text[self.position..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn take(&mut self, expected: &str) -> bool {
        let found = self.rest().starts_with(expected);
        if found {
            self.position += expected.len();
        }
        found
    }

    fn skip_spaces(&mut self) {
        let rest = self.rest();
        self.position += rest.len() - rest.trim_start().len();
    }

    fn expect(&mut self, expected: &str) -> Result<(), String> {
        if self.take(expected) {
            Ok(())
        } else {
            Err(self.format_error(&format!("expected {expected:?}")))
        }
    }

    /// Parses up to the end of the input or the `{end}` of the enclosing range.
    fn parse_nodes(&mut self, depth: usize) -> Result<Vec<TemplateNode>, String> {
        if depth > MAX_STEPS {
            return Err(self.format_error("ranges are nested too deeply"));
        }
        let mut nodes = Vec::new();
        while let Some(open) = self.rest().find('{') {
            if open > 0 {
                nodes.push(TemplateNode::Text(self.rest()[..open].to_string()));
                self.position += open;
            }
            let action_start = self.position;
            self.position += 1;
            self.skip_spaces();
            if self.take_keyword("end") {
                self.position = action_start;
                return Ok(nodes);
            }
            if self.take_keyword("range") {
                self.skip_spaces();
                let path = self.parse_path(false)?;
                self.skip_spaces();
                self.expect("}")?;
                let body = self.parse_nodes(depth + 1)?;
                self.expect("{").map_err(|_| self.format_error("{range} without {end}"))?;
                self.skip_spaces();
                if !self.take_keyword("end") {
                    return Err(self.format_error("expected {end}"));
                }
                self.skip_spaces();
                self.expect("}")?;
                nodes.push(TemplateNode::Range(path, body));
                continue;
            }
            loop {
                self.skip_spaces();
                match self.peek() {
                    Some('}') => {
                        self.position += 1;
                        break;
                    }
                    Some('"' | '\'') => nodes.push(TemplateNode::Text(self.parse_string()?)),
                    Some(_) => nodes.push(TemplateNode::Path(self.parse_path(false)?)),
                    None => return Err(self.format_error("an action is not closed")),
                }
            }
        }
        if !self.rest().is_empty() {
            nodes.push(TemplateNode::Text(self.rest().to_string()));
            self.position = self.text.len();
        }
        Ok(nodes)
    }

    fn take_keyword(&mut self, word: &str) -> bool {
        let matched =
            self.rest().strip_prefix(word).is_some_and(|rest| rest.starts_with([' ', '}', '\t']));
        if matched {
            self.position += word.len();
        }
        matched
    }

    /// Parses a path. If `in_filter` is set, an operator or closing parenthesis also terminates it.
    fn parse_path(&mut self, in_filter: bool) -> Result<Vec<PathStep>, String> {
        let mut steps = Vec::new();
        let start = self.position;
        if self.take("$") {
            steps.push(PathStep::Root);
        } else {
            self.take("@");
        }
        loop {
            if steps.len() > MAX_STEPS {
                return Err(self.format_error("the path is too long"));
            }
            if self.take("..") {
                steps.push(PathStep::Descend);
                if self.peek() != Some('[') {
                    steps.push(self.parse_field()?);
                }
            } else if self.take(".") {
                // `{.}` is the value itself.
                let ends = matches!(self.peek(), None | Some('}' | ' ' | ')'));
                if !ends && self.peek() != Some('[') {
                    steps.push(self.parse_field()?);
                }
            } else if self.peek() == Some('[') {
                steps.push(self.parse_bracket()?);
            } else {
                break;
            }
        }
        let ended = match self.peek() {
            None | Some('}' | ' ' | '\t' | '\n') => true,
            Some(')' | '=' | '!' | '<' | '>') => in_filter,
            // Text right after a path, as in {.a"x"}.
            Some('"' | '\'') => true,
            Some(_) => false,
        };
        if !ended || self.position == start {
            return Err(self.format_error("expected a path like .metadata.name"));
        }
        Ok(steps)
    }

    fn parse_field(&mut self) -> Result<PathStep, String> {
        if self.take("*") {
            return Ok(PathStep::All);
        }
        let mut name = String::new();
        while let Some(c) = self.peek() {
            match c {
                '\\' => {
                    self.position += 1;
                    let Some(escaped) = self.peek() else { break };
                    name.push(escaped);
                    self.position += escaped.len_utf8();
                    continue;
                }
                '.' | '[' | ']' | '}' | '{' | ' ' | '\t' | '\n' | ')' | '(' | '=' | '!' | '<'
                | '>' | '"' | '\'' | ',' => break,
                c => name.push(c),
            }
            self.position += c.len_utf8();
        }
        if name.is_empty() {
            Err(self.format_error("expected a field name"))
        } else {
            Ok(PathStep::Field(name))
        }
    }

    fn parse_bracket(&mut self) -> Result<PathStep, String> {
        self.expect("[")?;
        self.skip_spaces();
        if self.take("?(") {
            self.filter_depth += 1;
            if self.filter_depth > MAX_STEPS {
                return Err(self.format_error("filters are nested too deeply"));
            }
            let filter = self.parse_filter()?;
            self.filter_depth -= 1;
            self.expect(")")?;
            self.skip_spaces();
            self.expect("]")?;
            return Ok(filter);
        }
        let mut steps = Vec::new();
        loop {
            self.skip_spaces();
            steps.push(self.parse_selector()?);
            self.skip_spaces();
            if self.take("]") {
                break;
            }
            self.expect(",")?;
            if steps.len() > MAX_STEPS {
                return Err(self.format_error("the union is too long"));
            }
        }
        Ok(if steps.len() == 1 { steps.remove(0) } else { PathStep::Union(steps) })
    }

    fn parse_selector(&mut self) -> Result<PathStep, String> {
        match self.peek() {
            Some('*') => {
                self.position += 1;
                Ok(PathStep::All)
            }
            Some('"' | '\'') => self.parse_string().map(PathStep::Field),
            _ => {
                let start = self.parse_integer()?;
                if !self.take(":") {
                    return start.map(PathStep::Index).ok_or_else(|| {
                        self.format_error("expected an index, a name in quotes, * or ?()")
                    });
                }
                let end = self.parse_integer()?;
                let stride = if self.take(":") { self.parse_integer()? } else { None };
                Ok(PathStep::Slice(start, end, stride))
            }
        }
    }

    fn parse_integer(&mut self) -> Result<Option<i64>, String> {
        let rest = self.rest();
        let length = rest
            .char_indices()
            .take_while(|(position, c)| c.is_ascii_digit() || (*position == 0 && *c == '-'))
            .count();
        if length == 0 {
            return Ok(None);
        }
        let number = rest[..length].parse().map_err(|_| self.format_error("not a number"))?;
        self.position += length;
        Ok(Some(number))
    }

    fn parse_filter(&mut self) -> Result<PathStep, String> {
        self.skip_spaces();
        let left = self.parse_operand()?;
        self.skip_spaces();
        let comparison = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        let found = comparison.into_iter().find(|(text, _)| self.take(text));
        let Some((_, comparison)) = found else { return Ok(PathStep::Filter(left, None)) };
        self.skip_spaces();
        let right = self.parse_operand()?;
        self.skip_spaces();
        Ok(PathStep::Filter(left, Some((comparison, right))))
    }

    fn parse_operand(&mut self) -> Result<Operand, String> {
        match self.peek() {
            Some('@' | '$' | '.') => self.parse_path(true).map(Operand::Path),
            Some('"' | '\'') => self.parse_string().map(|text| Operand::Literal(Value::from(text))),
            _ => {
                let rest = self.rest();
                let length = rest.find([')', ' ', '=', '!', '<', '>']).unwrap_or(rest.len());
                let literal = serde_json::from_str(&rest[..length]).map_err(|_| {
                    self.format_error("expected @.field, text in quotes, a number, true or false")
                })?;
                self.position += length;
                Ok(Operand::Literal(literal))
            }
        }
    }

    fn parse_string(&mut self) -> Result<String, String> {
        let quote = self.peek().ok_or_else(|| self.format_error("expected a quote"))?;
        self.position += 1;
        let mut out = String::new();
        let mut characters = self.rest().char_indices();
        while let Some((offset, c)) = characters.next() {
            match c {
                c if c == quote => {
                    self.position += offset + 1;
                    return Ok(out);
                }
                '\\' => match characters.next() {
                    Some((_, 'n')) => out.push('\n'),
                    Some((_, 't')) => out.push('\t'),
                    Some((_, 'r')) => out.push('\r'),
                    Some((_, other)) => out.push(other),
                    None => break,
                },
                other => out.push(other),
            }
        }
        Err(self.format_error("a quote is not closed"))
    }
}
