//! Sortable, paged tables. Only the rows of the current page are rendered.

use jiff::Timestamp;
use maud::{Html, html};
use serde_json::Value;

use super::{Context, widgets};
use crate::{
    format,
    object::{Object as _, Tone},
    order,
};

pub const PAGE_ROWS: usize = 50;

/// Rows sort by the number, then by the value of the text, as [`order`] reads it.
pub type SortKey = (i64, String);

pub fn newest_first(time: Option<Timestamp>) -> SortKey {
    (time.map_or(0, |time| -time.as_second()), String::new())
}

struct Column<'a, T> {
    title: &'a str,
    /// The name in the URL, which differs from the title if an earlier column has the same.
    id: String,
    key: Box<dyn Fn(T) -> SortKey + 'a>,
    cell: Box<dyn Fn(T) -> Html + 'a>,
}

pub struct Table<'a, T> {
    cx: &'a Context<'a>,
    object: fn(T) -> &'a Value,
    columns: Vec<Column<'a, T>>,
    /// The name of a table that is one section of a page. It has an order of its own, and no pages.
    section: Option<&'a str>,
}

impl<'a, T: Copy + 'a> Table<'a, T> {
    /// `object` returns the API object of a row.
    pub fn new(cx: &'a Context<'a>, object: fn(T) -> &'a Value) -> Self {
        Self {
            cx,
            object,
            columns: Vec::new(),
            section: None,
        }
    }

    /// Starts a short table, whose rows need not be objects.
    pub fn section(cx: &'a Context<'a>, name: &'a str) -> Self {
        Self {
            section: Some(name),
            ..Self::new(cx, |_| &Value::Null)
        }
    }

    pub fn column(
        mut self,
        title: &'a str,
        key: impl Fn(T) -> SortKey + 'a,
        cell: impl Fn(T) -> Html + 'a,
    ) -> Self {
        let is_repeated = self.columns.iter().any(|column| column.title == title);
        self.columns.push(Column {
            title,
            id: if is_repeated {
                format!("{title} {}", self.columns.len())
            } else {
                title.into()
            },
            key: Box::new(key),
            cell: Box::new(cell),
        });
        self
    }

    /// Adds a column that sorts by a text, and shows `cell`.
    pub fn by_text(
        self,
        title: &'a str,
        text: impl Fn(T) -> String + 'a,
        cell: impl Fn(T) -> Html + 'a,
    ) -> Self {
        self.column(title, move |row| (0, text(row)), cell)
    }

    pub fn text(self, title: &'a str, text: impl Fn(T) -> String + Copy + 'a) -> Self {
        self.by_text(title, text, move |row| html! { (text(row)) })
    }

    /// Adds a column of sentences, which may wrap.
    pub fn message(self, title: &'a str, text: impl Fn(T) -> String + Copy + 'a) -> Self {
        self.by_text(title, text, move |row| html! { span.message { (text(row)) } })
    }

    /// Adds a column of the times since events.
    pub fn since(self, title: &'a str, time: impl Fn(T) -> Option<Timestamp> + Copy + 'a) -> Self {
        self.column(
            title,
            move |row| newest_first(time(row)),
            move |row| html! { (format::age(time(row))) },
        )
    }

    /// Adds a column of badges, which sorts the worst state first.
    pub fn state(self, title: &'a str, state: impl Fn(T) -> (Tone, String) + Copy + 'a) -> Self {
        let key = move |row| {
            let (tone, text) = state(row);
            (tone as i64, text)
        };
        self.column(title, key, move |row| widgets::badge(state(row)))
    }

    pub fn name(self, link: impl Fn(T) -> Html + 'a) -> Self {
        let object = self.object;
        self.column("Name", move |row| (0, object(row).name().to_owned()), link)
    }

    pub fn namespace(self) -> Self {
        let object = self.object;
        self.text("Namespace", move |row| object(row).namespace().to_owned())
    }

    pub fn age(self) -> Self {
        let object = self.object;
        self.since("Age", move |row| object(row).time("metadata.creationTimestamp"))
    }

    /// Applies a step only if the condition holds.
    pub fn when(self, condition: bool, step: impl FnOnce(Self) -> Self) -> Self {
        if condition { step(self) } else { self }
    }

    /// `noun` names the rows in the empty state.
    pub fn render(self, mut rows: Vec<T>, noun: &str) -> Html {
        let cx = self.cx;
        if rows.is_empty() && self.section.is_none() {
            return nothing(cx, noun);
        }
        let parameter = self.section.map_or("sort".into(), |name| format!("sort-{name}"));
        let sort = cx.route.get(&parameter);
        let (sorted, descending) = sort.strip_prefix('-').map_or((sort, false), |id| (id, true));
        if let Some(column) = self.columns.iter().find(|column| column.id == sorted) {
            rows = sorted_by(rows, &column.key);
            if descending {
                rows.reverse();
            }
        }
        let size = if self.section.is_some() {
            rows.len().max(1)
        } else {
            PAGE_ROWS
        };
        let (rows, pager) = paginate(cx, &rows, size);
        html! {
            div.scroll { table {
                thead { tr { @for column in &self.columns {
                    @let order = (column.id == sorted).then_some(if descending { "descending" } else { "ascending" });
                    @let next = format!("{}{}", if column.id == sort { "-" } else { "" }, column.id);
                    th scope="col" aria-sort=[order] { a href=(cx.route.with(&parameter, &next)) data-stay { (column.title) } }
                } } }
                tbody { @for row in rows {
                    tr data-key=((self.object)(*row).uid()) { @for column in &self.columns { td data-label=(column.title) { ((column.cell)(*row)) } } }
                } }
            } }
            (pager)
        }
    }
}

fn sorted_by<T: Copy>(rows: Vec<T>, key: impl Fn(T) -> SortKey) -> Vec<T> {
    let keys = Vec::from_iter(rows.iter().map(|row| key(*row)));
    let values = order::keys(&Vec::from_iter(keys.iter().map(|(_, text)| text.as_str())));
    let mut indexes = Vec::from_iter(0..rows.len());
    indexes.sort_by_key(|&index| (keys[index].0, &values[index]));
    indexes.into_iter().map(|index| rows[index]).collect()
}

/// The empty state of a list, which names the filter that emptied it.
pub fn nothing(cx: &Context, noun: &str) -> Html {
    let detail = if cx.search.is_empty() {
        "They appear here as soon as they exist.".to_owned()
    } else {
        format!("Nothing matches “{}”.", cx.route.get("q"))
    };
    widgets::empty(&format!("No {noun}"), &detail)
}

/// Returns the current page of `rows` and the links to its neighbours.
pub fn paginate<'r, T>(cx: &Context, rows: &'r [T], size: usize) -> (&'r [T], Html) {
    let pages = rows.len().div_ceil(size).max(1);
    let page = cx.route.get("page").parse().unwrap_or(1).clamp(1, pages);
    let first = (page - 1) * size;
    let end = rows.len().min(page * size);
    let link = |to: usize| {
        (1..=pages)
            .contains(&to)
            .then(|| cx.route.with("page", &to.to_string()))
    };
    let pager = html! { @if pages > 1 {
        div.pager {
            span.muted { (first + 1) "–" (end) " of " (rows.len()) }
            a.button rel="prev" href=[link(page - 1)] { "Previous" }
            a.button rel="next" href=[link(page + 1)] { "Next" }
        }
    } };
    (&rows[first..end], pager)
}

/// Sorts by a measured amount, down to its millionths.
pub fn by_amount(amount: Option<f64>) -> SortKey {
    (amount.map_or(-1, |amount| (amount * 1e6) as i64), String::new())
}
