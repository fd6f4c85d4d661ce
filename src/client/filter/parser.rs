//! Recursive descent parser for expressions.
//!
//! ```text
//! or       = and { "||" and }
//! and      = relation { "&&" relation }
//! relation = unary [ ( "==" | "!=" | "<" | "<=" | ">" | ">=" | "in" ) unary ]
//! unary    = "!" unary | primary { "." NAME [ "(" [ or ] ")" ] | "[" or "]" }
//! primary  = LITERAL | VARIABLE | FUNCTION "(" or ")" | "(" or ")"
//!          | "[" [ or { "," or } [ "," ] ] "]"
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
/// Maximum number of positions in all regular expressions of a filter. A position is a character, a
/// class or an assertion after repetitions are expanded: `ab{3}` has four.
///
/// In the worst case, matching takes one step per position for each byte of a record, and it cannot
/// be cancelled. The limit thus bounds the time for one record.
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
        !matches!(
            self,
            Self::Has(_)
                | Self::Matches(..)
                | Self::Binary(..)
                | Self::Not(_)
                | Self::And(_)
                | Self::Or(_)
        )
    }

    /// Returns whether the node can evaluate to true or false.
    fn may_be_bool(&self) -> bool {
        match self {
            Self::Bool(_) => true,
            // The type of these depends on the record.
            Self::Index(..) | Self::Variable(Variable::Key | Variable::Value) => true,
            _ => !self.is_operand(),
        }
    }
}

type Parsed<T = Node> = Result<T, FilterError>;

/// Parses a complete expression, which must be a condition.
pub fn parse(source: &str) -> Parsed<Expression> {
    let mut parser = Parser {
        source,
        tokens: tokens(source)?.into(),
        regexes: RegexCompiler::default(),
        variables: Vec::new(),
    };

    let root = parser.or(0)?;
    if *parser.peek() != Token::End {
        return Err(parser.error("expected an operator such as ==, && or ||"));
    }
    let root = parser.condition(root)?;

    Ok(Expression {
        root,
        reads_key: parser.variables.contains(&Variable::Key),
        reads_value: parser.variables.contains(&Variable::Value),
        regexes: parser.regexes.count,
    })
}

/// Compiles the regular expressions of one expression, and enforces their common limits.
#[derive(Default)]
struct RegexCompiler {
    count: usize,
    /// Sum of [`positions`] over the regular expressions.
    positions: usize,
}

impl RegexCompiler {
    /// Returns the message for the user if the pattern is invalid or exceeds a limit.
    fn compile(&mut self, pattern: &str) -> Result<Regex, String> {
        self.count += 1;
        if self.count > REGEXES_MAX {
            return Err(format!(
                "an expression can have at most {REGEXES_MAX} regular expressions"
            ));
        }

        let regex = RegexBuilder::new(pattern)
            .size_limit(REGEX_BYTES_MAX)
            .build()
            .map_err(|error| regex_error_message(&error))?;

        // A compiled regular expression does not expose its syntax tree, so parse the pattern
        // again.
        if let Ok(tree) = ParserBuilder::new().utf8(false).build().parse(pattern) {
            self.positions = self.positions.saturating_add(positions(&tree));
        }
        if self.positions > POSITIONS_MAX {
            return Err(format!(
                "regular expressions can have at most {POSITIONS_MAX} characters, including \
                 repetitions"
            ));
        }

        Ok(regex)
    }
}

/// Counts the characters, classes and assertions of a regular expression, with its repetitions
/// expanded.
fn positions(tree: &Hir) -> usize {
    match tree.kind() {
        HirKind::Literal(literal) => String::from_utf8_lossy(&literal.0).chars().count(),
        HirKind::Repetition(repetition) => {
            // `a{2,5}` expands to five copies. An unbounded repetition loops on its last copy, so
            // `a{3,}` needs three, and `a*` still needs one.
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            positions(&repetition.sub).saturating_mul(copies as usize)
        }
        kind => {
            let sum = kind
                .subs()
                .iter()
                .map(positions)
                .fold(0, usize::saturating_add);
            // A class or an assertion has no parts, and counts as one.
            sum.max(1)
        }
    }
}

/// Describes an invalid regular expression in one line.
fn regex_error_message(error: &regex::Error) -> String {
    // The lines before the last one repeat the pattern.
    let text = error.to_string();
    let last_line = text.lines().last().unwrap_or_default();
    let reason = last_line
        .trim_start_matches("error: ")
        .trim_end_matches('.');
    format!("invalid regular expression: {reason}")
}

/// Has one method for each rule of the grammar. Their `depth` is the nesting depth so far.
struct Parser<'a> {
    source: &'a str,
    /// Remaining tokens with their byte positions.
    tokens: VecDeque<(usize, Token<'a>)>,
    regexes: RegexCompiler,
    /// Variables that the expression has used so far.
    variables: Vec<Variable>,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        match self.tokens.front() {
            Some((_, token)) => token,
            None => &Token::End,
        }
    }

    /// Returns the byte position of the next token.
    fn next_token_at(&self) -> usize {
        match self.tokens.front() {
            Some((at, _)) => *at,
            None => self.source.len(),
        }
    }

    /// Consumes the next token, and returns it with its byte position.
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

    /// Returns an error that points to the next token.
    fn error(&self, message: impl Into<String>) -> FilterError {
        self.error_at(self.next_token_at(), message)
    }

    fn error_at(&self, at_bytes: usize, message: impl Into<String>) -> FilterError {
        FilterError::new(self.source, at_bytes, message)
    }

    /// Returns the next nesting depth, or fails at the limit.
    fn deeper(&self, depth: usize) -> Parsed<usize> {
        if depth >= DEPTH_MAX {
            let message = format!("an expression can be nested at most {DEPTH_MAX} levels deep");
            return Err(self.error(message));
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

        let right_at = self.next_token_at();
        let right = self.unary(depth)?;

        // `x in "abc"` would fail for every record and silently match nothing, so it is rejected
        // here.
        let is_scalar = matches!(right, Node::Number(_) | Node::String(_));
        if matches!(operator, Operator::In) && is_scalar {
            return Err(self.error_at(right_at, "expected a list, such as [1, 2]"));
        }

        Ok(Node::Binary(operator, left.into(), right.into()))
    }

    fn unary(&mut self, mut depth: usize) -> Parsed {
        if self.accept("!") {
            let operand = self.unary(self.deeper(depth)?)?;
            let operand = self.condition(operand)?;
            return Ok(Node::Not(operand.into()));
        }

        // Each field or index counts as nesting, because it adds a level to the syntax tree.
        let mut node = self.primary(depth)?;
        loop {
            if self.accept(".") {
                depth = self.deeper(depth)?;
                node = self.member(node.into(), depth)?;
            } else if self.accept("[") {
                depth = self.deeper(depth)?;
                let index = self.until("]", depth)?;
                node = Node::Index(node.into(), index.into());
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
        let (at, token) = self.take();
        let Token::Name(name) = token else {
            return Err(self.error_at(at, "expected the name of a field"));
        };
        if !self.accept("(") {
            return Ok(Node::Index(target, Node::String(name.to_owned()).into()));
        }

        let operator = match name {
            "contains" => Operator::Contains,
            "startsWith" => Operator::StartsWith,
            "endsWith" => Operator::EndsWith,
            "matches" => return Ok(Node::Matches(target, self.regex()?)),
            "size" => {
                self.expect(")")?;
                return Ok(Node::Size(target));
            }
            _ => {
                let methods = "contains, startsWith, endsWith, matches or size";
                let message = format!("unknown method {name}; expected {methods}");
                return Err(self.error_at(at, message));
            }
        };

        let argument = self.until(")", depth)?;
        Ok(Node::Binary(operator, target, argument.into()))
    }

    /// Parses the argument of `matches`. It must be a literal, so that records cannot supply
    /// patterns.
    fn regex(&mut self) -> Parsed<Regex> {
        let (at, token) = self.take();
        let Token::String(pattern) = token else {
            return Err(self.error_at(at, "expected a regular expression in quotes"));
        };
        self.expect(")")?;

        let compiled = self.regexes.compile(&pattern);
        compiled.map_err(|message| self.error_at(at, message))
    }

    fn primary(&mut self, depth: usize) -> Parsed {
        let (at, token) = self.take();
        match token {
            Token::Number(text) => Ok(Node::Number(text.to_owned())),
            Token::String(text) => Ok(Node::String(text)),
            Token::Symbol("(") => self.until(")", self.deeper(depth)?),
            Token::Symbol("[") => self.list(self.deeper(depth)?),
            Token::Name(name) if *self.peek() == Token::Symbol("(") => self.call(at, name, depth),
            Token::Name(name) => self.name(at, name),
            _ => Err(self.error_at(at, "expected a value")),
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

    /// Parses a function call after its name, which is at `at_bytes`.
    fn call(&mut self, at_bytes: usize, name: &str, depth: usize) -> Parsed {
        self.expect("(")?;
        let depth = self.deeper(depth)?;
        let argument = Box::new(self.until(")", depth)?);

        match name {
            "size" => Ok(Node::Size(argument)),
            "int" => Ok(Node::Int(argument)),
            "has" if matches!(*argument, Node::Index(..)) => Ok(Node::Has(argument)),
            "has" => Err(self.error_at(at_bytes, "has needs a field, such as has(value.id)")),
            _ => {
                let message = format!("unknown function {name}; expected has, size or int");
                Err(self.error_at(at_bytes, message))
            }
        }
    }

    /// Resolves a name, which is at `at_bytes`, to a constant or a variable.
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
                let names =
                    "key, value, headers, partition, offset, timestamp, or a string in quotes";
                let message = format!("unknown name {name}; expected {names}");
                return Err(self.error_at(at_bytes, message));
            }
        };

        self.variables.push(variable);
        Ok(Node::Variable(variable))
    }
}
