//! Recursive descent parser for expressions.
//!
//! ```text
//! or       = and { "||" and }
//! and      = relation { "&&" relation }
//! relation = unary [ ( "==" | "!=" | "<" | "<=" | ">" | ">=" | "in" ) unary ]
//! unary    = "!" unary | primary { "." NAME [ "(" [ or ] ")" ] | "[" or "]" }
//! primary  = LITERAL | VARIABLE | FUNCTION "(" or ")" | "(" or ")" | "[" [ or { "," or } [ "," ] ] "]"
//! ```

use std::collections::VecDeque;

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind};

use crate::lexer::{Token, tokens};
use crate::{Expression, FilterError};

/// Maximum nesting of parentheses, lists, calls, negations and fields.
const DEPTH_MAX: usize = 32;
/// Limits for the regular expressions of one expression.
const REGEXES_MAX: usize = 8;
const REGEX_BYTES_MAX: usize = 1 << 20;
/// Memory of a regular expression with its forward and reverse lazy DFA, which have 2 MiB each by
/// default.
pub const REGEX_MEMORY_BYTES: usize = REGEX_BYTES_MAX + (4 << 20);
/// In the worst case, each byte of a record takes one step for each position, and a match cannot be
/// cancelled.
const POSITIONS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    Key,
    Value,
    Headers,
    Partition,
    Offset,
    Timestamp,
}

#[derive(Clone, Copy, Debug)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    Contains,
    StartsWith,
    EndsWith,
}

/// Node of the syntax tree.
#[derive(Clone, Debug)]
pub enum Node {
    Null,
    Bool(bool),
    Number(String),
    String(String),
    List(Vec<Node>),
    Variable(Variable),
    /// `a[b]`, or `a.b` with the name as a string.
    Index(Box<Node>, Box<Node>),
    Has(Box<Node>),
    Size(Box<Node>),
    Int(Box<Node>),
    Matches(Box<Node>, Regex),
    Binary(Operator, Box<Node>, Box<Node>),
    Not(Box<Node>),
    And(Vec<Node>),
    Or(Vec<Node>),
}

impl Node {
    /// Returns whether the node only names a value, and tests nothing.
    pub fn is_operand(&self) -> bool {
        use Node::{And, Binary, Has, Matches, Not, Or};
        !matches!(
            self,
            Has(_) | Matches(..) | Binary(..) | Not(_) | And(_) | Or(_)
        )
    }

    fn may_be_bool(&self) -> bool {
        !self.is_operand()
            || matches!(
                self,
                Self::Bool(_) | Self::Index(..) | Self::Variable(Variable::Key | Variable::Value)
            )
    }
}

type Parsed<T = Node> = Result<T, FilterError>;

pub fn parse(source: &str) -> Parsed<Expression> {
    let mut parser = Parser {
        source,
        tokens: tokens(source)?.into(),
        regexes: 0,
        positions: 0,
        variables: Vec::new(),
    };
    let root = parser.or(0)?;
    if *parser.peek() != Token::End {
        return Err(parser.error("expected an operator such as ==, && or ||"));
    }
    Ok(Expression {
        root: parser.condition(root)?,
        reads_key: parser.variables.contains(&Variable::Key),
        reads_value: parser.variables.contains(&Variable::Value),
        regexes: parser.regexes,
    })
}

/// Counts the characters, classes and assertions of a regular expression, with its repetitions
/// expanded.
fn positions(tree: &Hir) -> usize {
    match tree.kind() {
        HirKind::Literal(literal) => String::from_utf8_lossy(&literal.0).chars().count(),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            positions(&repetition.sub).saturating_mul(copies as usize)
        }
        kind => kind
            .subs()
            .iter()
            .map(positions)
            .fold(0, usize::saturating_add)
            .max(1),
    }
}

struct Parser<'a> {
    source: &'a str,
    /// Remaining tokens with their byte positions.
    tokens: VecDeque<(usize, Token<'a>)>,
    regexes: usize,
    /// Sum of [`positions`] over the regular expressions.
    positions: usize,
    variables: Vec<Variable>,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        self.tokens.front().map_or(&Token::End, |(_, token)| token)
    }

    /// Returns the byte position of the next token.
    fn position(&self) -> usize {
        self.tokens.front().map_or(self.source.len(), |(at, _)| *at)
    }

    fn take(&mut self) -> (usize, Token<'a>) {
        self.tokens
            .pop_front()
            .unwrap_or((self.source.len(), Token::End))
    }

    /// Consumes the next token if it is this symbol.
    fn accept(&mut self, symbol: &'static str) -> bool {
        self.tokens
            .pop_front_if(|(_, token)| *token == Token::Symbol(symbol))
            .is_some()
    }

    fn expect(&mut self, symbol: &'static str) -> Parsed<()> {
        if self.accept(symbol) {
            return Ok(());
        }
        Err(self.error(format!("expected {symbol}")))
    }

    fn error(&self, message: impl Into<String>) -> FilterError {
        self.error_at(self.position(), message)
    }

    fn error_at(&self, at_bytes: usize, message: impl Into<String>) -> FilterError {
        FilterError::new(self.source, at_bytes, message)
    }

    fn deeper(&self, depth: usize) -> Parsed<usize> {
        if depth >= DEPTH_MAX {
            return Err(self.error(format!(
                "an expression can be nested at most {DEPTH_MAX} levels deep"
            )));
        }
        Ok(depth + 1)
    }

    /// Fails if the node that has just been parsed can never be true or false.
    fn condition(&self, node: Node) -> Parsed {
        if node.may_be_bool() {
            return Ok(node);
        }
        Err(self.error("expected a comparison, such as == 17"))
    }

    fn or(&mut self, depth: usize) -> Parsed {
        self.chain(depth, "||", Self::and, Node::Or)
    }

    fn and(&mut self, depth: usize) -> Parsed {
        self.chain(depth, "&&", Self::relation, Node::And)
    }

    /// Parses the operands of a logical operator into one node, so that a long chain does not
    /// deepen the tree.
    fn chain(
        &mut self,
        depth: usize,
        symbol: &'static str,
        operand: fn(&mut Self, usize) -> Parsed,
        combine: fn(Vec<Node>) -> Node,
    ) -> Parsed {
        let first = operand(self, depth)?;
        if *self.peek() != Token::Symbol(symbol) {
            return Ok(first);
        }
        let mut operands = vec![self.condition(first)?];
        while self.accept(symbol) {
            let next = operand(self, depth)?;
            operands.push(self.condition(next)?);
        }
        Ok(combine(operands))
    }

    fn relation(&mut self, depth: usize) -> Parsed {
        let left = self.unary(depth)?;
        let operator = match self.peek() {
            Token::Symbol("==") => Operator::Equal,
            Token::Symbol("!=") => Operator::NotEqual,
            Token::Symbol("<") => Operator::Less,
            Token::Symbol("<=") => Operator::LessOrEqual,
            Token::Symbol(">") => Operator::Greater,
            Token::Symbol(">=") => Operator::GreaterOrEqual,
            Token::Name("in") => Operator::In,
            _ => return Ok(left),
        };
        self.take();
        let (at, right) = (self.position(), self.unary(depth)?);
        if matches!(
            (operator, &right),
            (Operator::In, Node::Number(_) | Node::String(_))
        ) {
            return Err(self.error_at(at, "expected a list, such as [1, 2]"));
        }
        Ok(Node::Binary(operator, left.into(), right.into()))
    }

    fn unary(&mut self, mut depth: usize) -> Parsed {
        if self.accept("!") {
            let operand = self.unary(self.deeper(depth)?)?;
            return Ok(Node::Not(self.condition(operand)?.into()));
        }
        let mut node = self.primary(depth)?;
        loop {
            if self.accept(".") {
                depth = self.deeper(depth)?;
                node = self.member(node.into(), depth)?;
            } else if self.accept("[") {
                depth = self.deeper(depth)?;
                node = Node::Index(node.into(), self.until("]", depth)?.into());
            } else {
                return Ok(node);
            }
        }
    }

    /// Parses an expression and the bracket that closes it.
    fn until(&mut self, bracket: &'static str, depth: usize) -> Parsed {
        let node = self.or(depth)?;
        self.expect(bracket)?;
        Ok(node)
    }

    /// Parses a field or a method call after its dot.
    fn member(&mut self, target: Box<Node>, depth: usize) -> Parsed {
        let (at, name) = match self.take() {
            (at, Token::Name(name)) => (at, name),
            (at, _) => return Err(self.error_at(at, "expected the name of a field")),
        };
        if !self.accept("(") {
            return Ok(Node::Index(target, Node::String(name.to_owned()).into()));
        }
        let operator = match name {
            "contains" => Operator::Contains,
            "startsWith" => Operator::StartsWith,
            "endsWith" => Operator::EndsWith,
            "matches" => return Ok(Node::Matches(target, self.regex()?)),
            "size" => return self.expect(")").map(|()| Node::Size(target)),
            _ => {
                let known = "contains, startsWith, endsWith, matches or size";
                return Err(self.error_at(at, format!("unknown method {name}; expected {known}")));
            }
        };
        Ok(Node::Binary(
            operator,
            target,
            self.until(")", depth)?.into(),
        ))
    }

    /// Parses the argument of `matches`. It must be a literal, so that records cannot supply
    /// patterns.
    fn regex(&mut self) -> Parsed<Regex> {
        let (at, pattern) = match self.take() {
            (at, Token::String(pattern)) => (at, pattern),
            (at, _) => return Err(self.error_at(at, "expected a regular expression in quotes")),
        };
        self.expect(")")?;
        self.regexes += 1;
        if self.regexes > REGEXES_MAX {
            let message =
                format!("an expression can have at most {REGEXES_MAX} regular expressions");
            return Err(self.error_at(at, message));
        }
        let regex = RegexBuilder::new(&pattern)
            .size_limit(REGEX_BYTES_MAX)
            .build();
        if regex.is_ok()
            && let Ok(tree) = ParserBuilder::new().utf8(false).build().parse(&pattern)
        {
            self.positions = self.positions.saturating_add(positions(&tree));
        }
        if self.positions > POSITIONS_MAX {
            let message = format!(
                "regular expressions can have at most {POSITIONS_MAX} characters, including \
                 repetitions"
            );
            return Err(self.error_at(at, message));
        }
        regex.map_err(|error| {
            // The lines before the last one repeat the pattern.
            let text = error.to_string();
            let reason = text
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: ");
            self.error_at(
                at,
                format!(
                    "invalid regular expression: {}",
                    reason.trim_end_matches('.')
                ),
            )
        })
    }

    fn primary(&mut self, depth: usize) -> Parsed {
        match self.take() {
            (_, Token::Number(text)) => Ok(Node::Number(text.to_owned())),
            (_, Token::String(text)) => Ok(Node::String(text)),
            (_, Token::Symbol("(")) => self.until(")", self.deeper(depth)?),
            (_, Token::Symbol("[")) => self.list(self.deeper(depth)?),
            (at, Token::Name(name)) if *self.peek() == Token::Symbol("(") => {
                self.call(at, name, depth)
            }
            (at, Token::Name(name)) => self.name(at, name),
            (at, _) => Err(self.error_at(at, "expected a value")),
        }
    }

    /// Parses a list after its opening bracket.
    fn list(&mut self, depth: usize) -> Parsed {
        let mut elements = Vec::new();
        while !self.accept("]") {
            elements.push(self.or(depth)?);
            if !self.accept(",") {
                self.expect("]")?;
                break;
            }
        }
        Ok(Node::List(elements))
    }

    fn call(&mut self, at_bytes: usize, name: &str, depth: usize) -> Parsed {
        self.expect("(")?;
        let argument = Box::new(self.until(")", self.deeper(depth)?)?);
        let message = match name {
            "size" => return Ok(Node::Size(argument)),
            "int" => return Ok(Node::Int(argument)),
            "has" if matches!(*argument, Node::Index(..)) => return Ok(Node::Has(argument)),
            "has" => "has needs a field, such as has(value.id)".to_owned(),
            _ => format!("unknown function {name}; expected has, size or int"),
        };
        Err(self.error_at(at_bytes, message))
    }

    fn name(&mut self, at_bytes: usize, name: &str) -> Parsed {
        let variable = match name {
            "null" => return Ok(Node::Null),
            "true" => return Ok(Node::Bool(true)),
            "false" => return Ok(Node::Bool(false)),
            "key" => Variable::Key,
            "value" => Variable::Value,
            "headers" => Variable::Headers,
            "partition" => Variable::Partition,
            "offset" => Variable::Offset,
            "timestamp" => Variable::Timestamp,
            _ => {
                let known =
                    "key, value, headers, partition, offset, timestamp, or a string in quotes";
                return Err(
                    self.error_at(at_bytes, format!("unknown name {name}; expected {known}"))
                );
            }
        };
        self.variables.push(variable);
        Ok(Node::Variable(variable))
    }
}
