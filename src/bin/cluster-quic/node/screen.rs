//! Takes over the terminal, draws on it, reads keys, and restores it at the end.

use std::io;
use std::time::Duration;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::execute;
use ratatui::crossterm::terminal::{BeginSynchronizedUpdate, EndSynchronizedUpdate};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::model::Model;
use super::view::{Palette, draw};

/// How often the thread that reads keys checks whether it should end.
const LOOK: Duration = Duration::from_millis(100);

/// An input of the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    Quit,
    /// The terminal was closed.
    Gone,
    /// The terminal has another size, so draw again.
    Redraw,
}

/// The terminal, which is taken over until this is dropped.
pub(crate) struct Screen {
    /// `None` only during `drop`.
    terminal: Option<DefaultTerminal>,
    /// `None` once the terminal was closed.
    input: Option<UnboundedReceiver<Input>>,
    palette: Palette,
}

impl Screen {
    /// Takes the terminal over. A panic restores it.
    pub(crate) fn open() -> io::Result<Self> {
        let terminal = ratatui::try_init()?;
        let (sender, input) = unbounded_channel();
        let reader = std::thread::Builder::new().spawn(move || read(&sender));
        reader.inspect_err(|_| ratatui::restore())?;
        let colours = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        Ok(Self { terminal: Some(terminal), input: Some(input), palette: Palette { colours } })
    }

    /// Draws the model. Only changes are sent to the terminal, and appear all at once.
    pub(crate) fn show(&mut self, model: &Model) -> io::Result<()> {
        let palette = self.palette;
        let Some(terminal) = &mut self.terminal else { return Ok(()) };
        execute!(io::stdout(), BeginSynchronizedUpdate)?;
        terminal.draw(|frame| draw(frame, model, palette))?;
        execute!(io::stdout(), EndSynchronizedUpdate)
    }

    /// Waits for the next input. Nothing follows after [`Input::Gone`]. Cancel-safe.
    pub(crate) async fn input(&mut self) -> Input {
        let Some(reader) = &mut self.input else { return std::future::pending().await };
        let input = reader.recv().await;
        if input.is_none() {
            self.input = None;
        }
        input.unwrap_or(Input::Gone)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A closed terminal cannot be restored. Forget it then, because ratatui's own `drop` would print the error
        // to standard error, which is closed too, and panic.
        let _ = ratatui::try_restore();
        if let Some(mut terminal) = self.terminal.take()
            && terminal.show_cursor().is_err()
        {
            std::mem::forget(terminal);
        }
    }
}

fn read(sender: &UnboundedSender<Input>) -> io::Result<()> {
    while !sender.is_closed() {
        if event::poll(LOOK)?
            && let Some(input) = meaning(&event::read()?)
        {
            let _ = sender.send(input);
        }
    }
    Ok(())
}

fn meaning(event: &Event) -> Option<Input> {
    match event {
        Event::Key(key) if key.kind != KeyEventKind::Release => match key.code {
            KeyCode::Char('q' | 'Q') | KeyCode::Esc => Some(Input::Quit),
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => {
                Some(Input::Quit)
            }
            _ => None,
        },
        Event::Resize(..) => Some(Input::Redraw),
        _ => None,
    }
}
