//! Evaluates a syntax tree for a record.
//!
//! The expressions are a subset of the Common Expression Language (CEL).
//!
//! `None` is CEL's error value, which results from a missing field or a type mismatch. It
//! propagates through all operators, also through `!`, unless another operand of `&&` or `||`
//! decides the result.

use memchr::memmem;
use ottla_storage::batch::Record;

use crate::DecodeHeader;
use crate::parser::{Node, Operator, Variable};
use crate::value::{Value, any};

/// The record that supplies the variables of an expression.
pub struct Scope<'a> {
    pub partition: i32,
    pub record: &'a Record,
    pub decode_header: DecodeHeader,
}

impl<'a> Scope<'a> {
    /// Evaluates a node that must be true or false.
    pub fn condition(&self, node: &'a Node) -> Option<bool> {
        self.value(node)?.as_bool()
    }

    fn value(&self, node: &'a Node) -> Option<Value<'a>> {
        let value = match node {
            Node::Null => Value::Null,
            Node::Bool(value) => Value::Bool(*value),
            Node::Number(text) => Value::Number(text.into()),
            Node::String(text) => Value::String(text.into()),
            Node::List(nodes) => {
                let elements: Option<Vec<_>> = nodes.iter().map(|node| self.value(node)).collect();
                Value::List(elements?)
            }

            Node::Variable(variable) => self.variable(*variable),
            Node::Index(target, index) => {
                let target = self.value(target)?;
                let index = self.value(index)?;
                target.get(&index)?
            }

            Node::Has(field) => Value::Bool(self.value(field).is_some()),
            Node::Size(operand) => Value::integer(self.value(operand)?.size()?),
            Node::Int(operand) => self.value(operand)?.into_integer()?,
            Node::Matches(operand, regex) => {
                let operand = self.value(operand)?;
                Value::Bool(regex.is_match(&operand.as_text()?))
            }
            Node::Binary(operator, left, right) => {
                let left = self.value(left)?;
                let right = self.value(right)?;
                Value::Bool(apply(*operator, &left, right)?)
            }

            Node::Not(operand) => Value::Bool(!self.condition(operand)?),
            Node::Or(operands) => {
                let conditions = operands.iter().map(|node| self.condition(node));
                Value::Bool(any(conditions)?)
            }
            Node::And(operands) => {
                // `a && b` is `!(!a || !b)`, so a false operand outweighs an error.
                let negations = operands.iter().map(|node| Some(!self.condition(node)?));
                Value::Bool(!any(negations)?)
            }
        };
        Some(value)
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

/// Applies an operator. For a method such as `contains`, `left` is the receiver.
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
