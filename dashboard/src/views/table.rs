//! Sortable, paged tables. Only the rows of the current page are rendered.

use jiff::Timestamp;
use maud::{Html, html};
use serde_json::Value;

use super::{Context, widgets};
use crate::{
    format,
    object::{Object as _, Tone},
};

pub const PAGE_ROWS: usize = 50;

/// Rows sort by the number, then by the text.
pub type SortKey = (i64, String);

pub fn newest_first(time: Option<Timestamp>) -> SortKey {
    (time.map_or(0, |time| -time.as_second()), String::new())
}

struct Column<'a, T> {
    title: &'a str,
    key: Box<dyn Fn(T) -> SortKey + 'a>,
    cell: Box<dyn Fn(T) -> Html + 'a>,
}

pub struct Table<'a, T> {
    cx: &'a Context<'a>,
    object: fn(T) -> &'a Value,
    columns: Vec<Column<'a, T>>,
}

impl<'a, T: Copy + 'a> Table<'a, T> {
    /// `object` returns the API object of a row.
    pub fn new(cx: &'a Context<'a>, object: fn(T) -> &'a Value) -> Self {
        Self {
            cx,
            object,
            columns: Vec::new(),
        }
    }

    pub fn column(
        mut self,
        title: &'a str,
        key: impl Fn(T) -> SortKey + 'a,
        cell: impl Fn(T) -> Html + 'a,
    ) -> Self {
        self.columns.push(Column {
            title,
            key: Box::new(key),
            cell: Box::new(cell),
        });
        self
    }

    /// Adds a column of text, which sorts by its leading number if it has one.
    pub fn text(self, title: &'a str, text: impl Fn(T) -> String + Copy + 'a) -> Self {
        let key = move |row| {
            let text = text(row);
            let digits = text.split(|c: char| !c.is_ascii_digit()).next();
            (
                digits.and_then(|digits| digits.parse().ok()).unwrap_or_default(),
                text,
            )
        };
        self.column(title, key, move |row| html! { (text(row)) })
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
        let created = move |row| object(row).time("metadata.creationTimestamp");
        let key = move |row| newest_first(created(row));
        self.column("Age", key, move |row| html! { (format::age(created(row))) })
    }

    /// Applies a step only if the condition holds.
    pub fn when(self, condition: bool, step: impl FnOnce(Self) -> Self) -> Self {
        if condition { step(self) } else { self }
    }

    /// `noun` names the rows in the empty state.
    pub fn render(self, mut rows: Vec<T>, noun: &str) -> Html {
        let cx = self.cx;
        if rows.is_empty() {
            return nothing(cx, noun);
        }
        let sort = cx.route.get("sort");
        let (sorted, descending) = sort
            .strip_prefix('-')
            .map_or((sort, false), |title| (title, true));
        if let Some(column) = self.columns.iter().find(|column| column.title == sorted) {
            rows.sort_by_cached_key(|row| (column.key)(*row));
            if descending {
                rows.reverse();
            }
        }
        let (rows, pager) = paginate(cx, &rows, PAGE_ROWS);
        html! {
            div.scroll { table {
                thead { tr { @for column in &self.columns {
                    @let order = (column.title == sorted).then_some(if descending { "descending" } else { "ascending" });
                    @let next = format!("{}{}", if column.title == sort { "-" } else { "" }, column.title);
                    th scope="col" aria-sort=[order] { a href=(cx.route.with("sort", &next)) data-stay { (column.title) } }
                } } }
                tbody { @for row in rows {
                    tr data-key=((self.object)(*row).uid()) { @for column in &self.columns { td data-label=(column.title) { ((column.cell)(*row)) } } }
                } }
            } }
            (pager)
        }
    }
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
