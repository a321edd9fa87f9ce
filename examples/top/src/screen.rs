//! The interactive terminal UI, which redraws the view at each interval and handles key presses.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use gorums::Configuration;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};

use crate::view::{View, connect_errors};

/// Shows the nodes until the user quits. Restores the terminal on return or panic.
pub(crate) fn run(configuration: &Configuration, every: Duration) -> std::io::Result<ExitCode> {
    let mut terminal = ratatui::try_init()?;
    let result = show(&mut terminal, configuration, every);
    ratatui::restore();
    result.map(|()| ExitCode::SUCCESS)
}

fn show(
    terminal: &mut DefaultTerminal,
    configuration: &Configuration,
    every: Duration,
) -> std::io::Result<()> {
    let mut view = View::new(configuration.len());
    loop {
        view.update(&configuration.stats());
        view.set_connect_errors(connect_errors(configuration));

        // Until the next update, redraw after every event, such as a resize.
        let next_update = Instant::now() + every;
        loop {
            terminal.draw(|frame| view.draw(frame, frame.area()))?;

            let remaining = next_update.saturating_duration_since(Instant::now());
            if remaining.is_zero() || !event::poll(remaining)? {
                break;
            }
            if is_quit_key(&event::read()?) {
                return Ok(());
            }
        }
    }
}

fn is_quit_key(event: &Event) -> bool {
    let Event::Key(key) = event else { return false };
    let is_ctrl_c = key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c');
    key.kind == KeyEventKind::Press && (is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc))
}
