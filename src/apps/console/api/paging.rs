//! Filtering, sorting and paging of lists on the server.
//!
//! An *omission* tells the user which part of a response is missing and why, so that one failure
//! does not fail the whole request.

use serde::{Deserialize, Serialize};

use crate::json::Long;
use crate::router::Omission;

/// Number of rows in a page if the request has no `limit`.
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
    /// Returns the column by which the rows are sorted.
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
        let total = rows.len();
        // A negative offset or limit counts as zero.
        let to_count = |Long(value)| usize::try_from(value).unwrap_or(0);
        let offset = self.offset.map_or(0, to_count);
        let limit = self.limit.map_or(LIMIT_DEFAULT, to_count).min(LIMIT_MAX);

        // The options allow moving rows out by their index.
        let mut keys = Vec::with_capacity(total);
        let mut remaining = Vec::with_capacity(total);
        for row in rows {
            keys.push(key(&row));
            remaining.push(Some(row));
        }

        let indexes = sorted_indexes(&keys, self.order);
        let mut items = Vec::new();
        for index in indexes.into_iter().skip(offset).take(limit) {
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
        // A missing key comes last in both orders.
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
