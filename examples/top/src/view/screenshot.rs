//! Renders the view as the SVG screenshot in the guide. Run `BLESS=1 cargo test -p top` to regenerate it.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use gorums::{Configuration, NodeErrorKind};
use ratatui::Terminal;
use ratatui::backend::TestBackend;
use ratatui::buffer::{Buffer, Cell};

use super::*;

const WIDTH: u16 = 100;
const HEIGHT: u16 = 8;
// The size of one character, in pixels.
const CELL_WIDTH: f64 = 7.8;
const CELL_HEIGHT: f64 = 18.0;

fn color(cell: &Cell) -> &'static str {
    match cell.fg {
        Color::Green => "#7ee787",
        Color::Red => "#ff7b72",
        Color::Yellow => "#e3b341",
        Color::Cyan => "#76e3ea",
        _ => "#e6edf3",
    }
}

fn svg(buffer: &Buffer) -> String {
    let width = f64::from(WIDTH) * CELL_WIDTH + 20.0;
    let height = f64::from(HEIGHT) * CELL_HEIGHT + 20.0;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" font-family=\"monospace\" \
         font-size=\"13\">\n<title>gorums top: three nodes, one of them unreachable</title>\n<rect width=\"100%\" height=\"100%\" rx=\"6\" fill=\"#0d1117\"/>\n"
    );

    for y in 0..HEIGHT {
        let mut x = 0;
        while x < WIDTH {
            // Position each word separately, so that the columns line up in any font.
            let fill = color(&buffer[(x, y)]);
            let is_in_word = |cell: &&Cell| color(cell) == fill && cell.symbol() != " ";
            let word: String =
                (x..WIDTH).map(|x| &buffer[(x, y)]).take_while(is_in_word).map(Cell::symbol).collect();
            let length = word.chars().count() as u16;

            if length > 0 {
                let left = 10.0 + f64::from(x) * CELL_WIDTH;
                let baseline = 24.0 + f64::from(y) * CELL_HEIGHT;
                let text_width = f64::from(length) * CELL_WIDTH;
                let text = word.replace('&', "&amp;").replace('<', "&lt;");
                let _ = writeln!(
                    svg,
                    "<text x=\"{left:.1}\" y=\"{baseline:.1}\" fill=\"{fill}\" textLength=\"{text_width:.1}\" \
                     lengthAdjust=\"spacingAndGlyphs\">{text}</text>"
                );
            }
            x += length.max(1);
        }
    }
    svg + "</svg>\n"
}

#[tokio::test]
async fn guide_screenshot_is_up_to_date() {
    let nodes = ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"];
    let configuration = Configuration::builder().nodes(nodes).connect_lazy().unwrap();
    let mut view = View::new(3);

    for step in 0..24_u64 {
        let mut stats = configuration.stats();
        stats.pending = 7;
        for (index, node) in stats.nodes.iter_mut().enumerate() {
            let spread = (step * 7 + index as u64 * 5) % 11;
            let base = 90 + 40 * index as u64;
            node.state = NodeState::Connected;
            node.stats.latency = Some(Duration::from_micros(base + spread * 9));
            node.stats.connections = 1;
        }
        if step > 15 {
            stats.nodes[2].state = NodeState::Unreachable;
            stats.nodes[2].last_error = Some(NodeErrorKind::ConnectionLost);
            stats.nodes[2].stats.queue.queued = 17;
            stats.nodes[2].stats.queue.queued_bytes = 2_120;
            stats.nodes[2].stats.missed = 12;
        }
        view.update(&stats);
    }

    let mut terminal = Terminal::new(TestBackend::new(WIDTH, HEIGHT)).unwrap();
    terminal.draw(|frame| view.draw(frame, frame.area())).unwrap();
    let drawn = svg(terminal.backend().buffer());

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guide/src/pictures/top.svg");
    if std::env::var_os("BLESS").is_some() {
        fs::write(&path, &drawn).unwrap();
    }

    let saved = fs::read_to_string(&path).unwrap();
    assert_eq!(saved, drawn, "review the change, then run: BLESS=1 cargo test -p top");
    configuration.close().await;
}
