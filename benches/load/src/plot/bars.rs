//! Bar charts that compare the contenders.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::canvas::{INK, SIZE, TEXT, TITLE, colour_of_kind, text};
use super::{label, scale};
use crate::describe::differences;
use crate::plan::Row;
use crate::setup::Kind;

/// A chart with groups of horizontal bars, stacked vertically.
struct Bars {
    title: String,
    groups: Vec<Group>,
}

/// Bars that share a heading.
struct Group {
    label: String,
    bars: Vec<Bar>,
}

/// A labelled bar.
struct Bar {
    label: String,
    colour: RGBColor,
    value: f64,
    /// The text drawn at the end of the bar.
    text: String,
}

const BAR: i32 = 18;
const GAP: i32 = 3;
const BETWEEN_GROUPS: i32 = 14;
const TOP: i32 = 52;
const LEFT: i32 = 140;
/// The right margin, which leaves room for the text at the end of each bar.
const RIGHT: i32 = 120;

/// Plots the calls per second of all rows. If every cell has a baseline, the bars are grouped by cell and
/// show multiples of the baseline.
pub(crate) fn comparison(rows: &[Row], baseline: Kind) -> Result<String> {
    let is_compared = rows.iter().any(|row| row.setup.contender != baseline)
        && rows.iter().all(|row| base(rows, row, baseline).is_some());
    let title = if is_compared {
        format!("Calls per second, as multiples of {baseline}")
    } else {
        "Calls per second".to_owned()
    };

    let mut groups: Vec<Group> = Vec::new();
    let mut previous = None;
    for row in rows {
        let base = base(rows, row, baseline).filter(|_| is_compared);
        let rate = row.sample.calls_per_s;
        let text = scale::count(rate);
        let bar = match base {
            Some(base) => {
                let ratio = rate / base.sample.calls_per_s;
                let label = row.setup.contender.to_string();
                let text = format!("{ratio:.2} ({text}/s)");
                Bar { label, colour: colour_of_kind(row.setup.contender), value: ratio, text }
            }
            None => Bar {
                label: label(row, rows, None),
                colour: colour_of_kind(row.setup.contender),
                value: rate,
                text,
            },
        };

        let is_same_group =
            !is_compared || previous.is_some_and(|previous: &Row| previous.setup.is_same_cell(&row.setup));
        match groups.last_mut() {
            Some(group) if is_same_group => group.bars.push(bar),
            _ => {
                let label = if is_compared { differences(row, rows).join(", ") } else { String::new() };
                groups.push(Group { label, bars: vec![bar] });
            }
        }
        previous = Some(row);
    }

    Bars { title, groups }.draw()
}

/// Finds the baseline's row for the same cell as `row`, unless its rate is zero.
fn base<'a>(rows: &'a [Row], row: &Row, baseline: Kind) -> Option<&'a Row> {
    rows.iter()
        .find(|other| other.setup.contender == baseline && other.setup.is_same_cell(&row.setup))
        .filter(|base| base.sample.calls_per_s > 0.0)
}

impl Bars {
    /// Renders the chart as SVG, scaled so that the longest bar fills the available width.
    fn draw(&self) -> Result<String> {
        let heading = |group: &Group| if group.label.is_empty() { 0 } else { BAR + GAP };
        let height = |group: &Group| heading(group) + group.bars.len() as i32 * (BAR + GAP) + BETWEEN_GROUPS;
        let total_height = TOP + self.groups.iter().map(height).sum::<i32>();

        let mut svg = String::new();
        let area = SVGBackend::with_string(&mut svg, (SIZE.0, total_height as u32)).into_drawing_area();
        area.fill(&WHITE)?;
        area.draw(&Text::new(self.title.clone(), (16, 16), text(TITLE)))?;

        let mut y = TOP;
        for group in &self.groups {
            if !group.label.is_empty() {
                area.draw(&Text::new(group.label.clone(), (16, y), text(TEXT)))?;
            }
            let top = y + heading(group);
            for (index, bar) in group.bars.iter().enumerate() {
                self.bar(&area, bar, top + index as i32 * (BAR + GAP))?;
            }
            area.draw(&PathElement::new(
                [(LEFT, top - GAP), (LEFT, y + height(group) - BETWEEN_GROUPS)],
                INK,
            ))?;
            y += height(group);
        }

        area.present()?;
        drop(area);
        Ok(svg)
    }

    fn bar(&self, area: &DrawingArea<SVGBackend<'_>, Shift>, bar: &Bar, y: i32) -> Result<()> {
        let longest =
            self.groups.iter().flat_map(|group| &group.bars).map(|bar| bar.value).fold(0.0, f64::max);
        let width = f64::from(SIZE.0 as i32 - LEFT - RIGHT);
        let len = (bar.value / longest.max(f64::MIN_POSITIVE) * width).max(1.0) as i32;

        let middle = y + (BAR - TEXT as i32) / 2;
        let left = text(TEXT).pos(Pos::new(HPos::Right, VPos::Top));
        area.draw(&Text::new(bar.label.clone(), (LEFT - 8, middle), left))?;
        area.draw(&Rectangle::new([(LEFT, y), (LEFT + len, y + BAR)], bar.colour.filled()))?;
        area.draw(&Text::new(bar.text.clone(), (LEFT + len + 6, middle), text(TEXT)))?;
        Ok(())
    }
}
