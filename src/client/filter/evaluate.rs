//! Evaluates a syntax tree for a record.
//!
//! `None` is CEL's error value, which results from a missing field or a type mismatch. It
//! propagates through all operators, also through `!`, unless another operand of `&&` or `||`
//! decides the result.

use memchr::memmem;
use ottla_storage::batch::Record;

use crate::DecodeHeader;
use crate::parser::{Node, Operator, Variable};
use crate::value::{Value, any};

pub struct Scope<'a> {
    pub partition: i32,
    pub record: &'a Record,
    pub decode_header: DecodeHeader,
}

impl<'a> Scope<'a> {
    pub fn condition(&self, node: &'a Node) -> Option<bool> {
        self.value(node)?.as_bool()
    }

    fn value(&self, node: &'a Node) -> Option<Value<'a>> {
        Some(match node {
            Node::Null => Value::Null,
            Node::Bool(value) => Value::Bool(*value),
            Node::Number(text) => Value::Number(text.into()),
            Node::String(text) => Value::String(text.into()),
            Node::List(nodes) => Value::List(
                nodes
                    .iter()
                    .map(|node| self.value(node))
                    .collect::<Option<_>>()?,
            ),
            Node::Variable(variable) => self.variable(*variable),
            Node::Index(target, index) => self.value(target)?.get(&self.value(index)?)?,
            Node::Has(field) => Value::Bool(self.value(field).is_some()),
            Node::Size(operand) => Value::integer(self.value(operand)?.size()?),
            Node::Int(operand) => self.value(operand)?.into_integer()?,
            Node::Matches(operand, regex) => {
                Value::Bool(regex.is_match(&self.value(operand)?.as_text()?))
            }
            Node::Binary(operator, left, right) => {
                Value::Bool(apply(*operator, &self.value(left)?, self.value(right)?)?)
            }
            Node::Not(operand) => Value::Bool(!self.condition(operand)?),
            Node::Or(operands) => {
                Value::Bool(any(operands.iter().map(|node| self.condition(node)))?)
            }
            Node::And(operands) => {
                let failures = operands.iter().map(|node| Some(!self.condition(node)?));
                Value::Bool(!any(failures)?)
            }
        })
    }

    fn variable(&self, variable: Variable) -> Value<'a> {
        match variable {
            Variable::Key => Value::data(self.record.key.as_deref()),
            Variable::Value => Value::data(self.record.value.as_deref()),
            Variable::Headers => Value::Headers(&self.record.headers, self.decode_header),
            Variable::Partition => Value::integer(self.partition),
            Variable::Offset => Value::integer(self.record.offset),
            Variable::Timestamp => Value::integer(self.record.timestamp),
        }
    }
}

fn apply<'a>(operator: Operator, left: &Value<'a>, right: Value<'a>) -> Option<bool> {
    Some(match operator {
        Operator::Equal => left.equals(&right)?,
        Operator::NotEqual => !left.equals(&right)?,
        Operator::Less => left.compare(&right)?.is_lt(),
        Operator::LessOrEqual => left.compare(&right)?.is_le(),
        Operator::Greater => left.compare(&right)?.is_gt(),
        Operator::GreaterOrEqual => left.compare(&right)?.is_ge(),
        Operator::In => right.contains(left)?,
        Operator::Contains => memmem::find(&left.as_text()?, &right.as_text()?).is_some(),
        Operator::StartsWith => left.as_text()?.starts_with(&right.as_text()?),
        Operator::EndsWith => left.as_text()?.ends_with(&right.as_text()?),
    })
}
