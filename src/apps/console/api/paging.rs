//! Filtering, sorting and paging of lists on the server.

use serde::{Deserialize, Serialize};

use crate::json::Long;
use crate::router::Omission;

const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 1000;

/// Query parameters of a list whose columns are the enum `C`. A route with more parameters includes
/// them with `#[serde(flatten)]`.
#[derive(Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(inline))]
pub struct Page<R> {
    pub items: Vec<R>,
    /// Number of rows in all pages.
    pub total: usize,
    pub offset: usize,
    pub omissions: Vec<Omission>,
}

impl<C: Copy + Default> Paging<C> {
    pub fn column(&self) -> C {
        self.sort.unwrap_or_default()
    }

    /// Returns whether a name contains the filter, ignoring case.
    pub fn matches(&self, name: &str) -> bool {
        self.filter.is_empty() || name.to_lowercase().contains(&self.filter.to_lowercase())
    }

    /// Sorts the rows and returns the requested page. Rows without a key come last, and equal rows
    /// keep their order.
    pub fn page<R>(&self, rows: Vec<R>, key: impl Fn(&R) -> Option<SortKey>) -> Page<R> {
        let mut keys = Vec::with_capacity(rows.len());
        let mut remaining = Vec::with_capacity(rows.len());
        for row in rows {
            keys.push(key(&row));
            remaining.push(Some(row));
        }
        let count = |value: Long| usize::try_from(value.0).unwrap_or(0);
        let (total, offset) = (keys.len(), self.offset.map_or(0, count));
        let limit = self.limit.map_or(LIMIT_DEFAULT, count).min(LIMIT_MAX);
        let mut items = Vec::new();
        for index in sorted_indexes(&keys, self.order)
            .into_iter()
            .skip(offset)
            .take(limit)
        {
            if let Some(row) = remaining[index].take() {
                items.push(row);
            }
        }
        Page {
            items,
            total,
            offset,
            omissions: Vec::new(),
        }
    }
}

/// Sorts indexes instead of rows, so that the sort is compiled once for all lists.
fn sorted_indexes(keys: &[Option<SortKey>], order: Order) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..keys.len()).collect();
    indexes.sort_by(|&a, &b| match (&keys[a], &keys[b], order) {
        (Some(a), Some(b), Order::Asc) => a.cmp(b),
        (Some(a), Some(b), Order::Desc) => b.cmp(a),
        (a, b, _) => a.is_none().cmp(&b.is_none()),
    });
    indexes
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
                Query::<Paging<Column>>::try_from_uri(&format!("/?{query}").parse().unwrap())
                    .unwrap();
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
