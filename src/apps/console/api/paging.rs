//! Filtering, sorting and paging of lists on the server.

use serde::{Deserialize, Serialize};

use crate::json::Long;
use crate::router::Gap;

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 1000;

/// Query parameters of a list whose columns are the enum `C`. A route with more parameters includes them with
/// `#[serde(flatten)]`.
#[derive(Clone, Deserialize)]
pub struct Paging<C> {
    #[serde(default)]
    filter: String,
    sort: Option<C>,
    #[serde(default)]
    order: Order,
    offset: Option<Long>,
    limit: Option<Long>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    #[default]
    Asc,
    Desc,
}

/// The value of a row in the sorted column.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub enum SortKey {
    Count(usize),
    Long(i64),
    Text(String),
}

impl SortKey {
    /// Returns the key of a rate, with a precision of three decimals.
    pub fn rate(per_second: f64) -> Self {
        Self::Long((per_second * 1000.0) as i64)
    }
}

#[derive(Serialize)]
pub struct Page<R> {
    pub items: Vec<R>,
    /// Number of rows in all pages.
    pub total: usize,
    pub offset: usize,
    pub gaps: Vec<Gap>,
}

impl<C: Copy + Default> Paging<C> {
    pub fn column(&self) -> C {
        self.sort.unwrap_or_default()
    }

    /// Returns whether a name contains the filter, ignoring case.
    pub fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.to_lowercase())
    }

    /// Sorts the rows and returns the requested page. Rows without a key come last, and equal rows keep their order.
    pub fn page<R>(&self, rows: Vec<R>, key: impl Fn(&R) -> Option<SortKey>) -> Page<R> {
        let mut keyed: Vec<(Option<SortKey>, R)> = rows.into_iter().map(|row| (key(&row), row)).collect();
        keyed.sort_by(|(a, _), (b, _)| match (a, b, self.order) {
            (Some(a), Some(b), Order::Asc) => a.cmp(b),
            (Some(a), Some(b), Order::Desc) => b.cmp(a),
            _ => a.is_none().cmp(&b.is_none()),
        });
        let count = |value: Long| usize::try_from(value.0).unwrap_or(0);
        let (total, offset) = (keyed.len(), self.offset.map_or(0, count));
        let limit = self.limit.map_or(LIMIT_DEFAULT, count).min(LIMIT_MAX);
        let rows = keyed.into_iter().skip(offset).take(limit);
        Page {
            items: rows.map(|(_, row)| row).collect(),
            total,
            offset,
            gaps: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::extract::Query;

    use super::*;

    #[derive(Clone, Copy, Default, Deserialize)]
    enum Column {
        #[default]
        Size,
    }

    #[test]
    fn unknown_values_come_last_in_both_orders() {
        let page = |query: &str| {
            let Query(paging) =
                Query::<Paging<Column>>::try_from_uri(&format!("/?{query}").parse().unwrap()).unwrap();
            let rows = vec![None, Some(2), Some(3), Some(1)];
            paging
                .page(rows, |row: &Option<i64>| row.map(SortKey::Long))
                .items
        };
        assert_eq!(page("sort=Size"), [Some(1), Some(2), Some(3), None]);
        assert_eq!(page("order=desc"), [Some(3), Some(2), Some(1), None]);
        assert_eq!(page("offset=1&limit=2"), [Some(2), Some(3)]);
        assert!(page("offset=9223372036854775807").is_empty());
    }
}
