//! Plots as SVG without a fixed width: curves are stretched, but texts and strokes are not. The colours and
//! dashes of lines are in page.css.

use super::axis::Axis;
use std::fmt::Write;

/// The number of line colours, and of dash patterns, in page.css.
const LOOKS: usize = 8;

/// Runs of points in ascending x. No line connects two pieces.
pub(super) type Pieces = Vec<Vec<(f64, f64)>>;

/// A curve.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) name: String,
    pub(super) pieces: Pieces,
}

/// A plot without its lines.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) title: &'static str,
    /// The title of the axis.
    pub(super) x_name: &'static str,
    pub(super) y_name: &'static str,
    pub(super) x: Axis,
    /// Creates the axis for the lowest and the highest value.
    pub(super) y: fn(f64, f64) -> Axis,
}

/// A plot with its heading and legend.
pub(super) fn plot(frame: &Frame, lines: &[Line]) -> String {
    let Frame {
        title,
        x_name,
        y_name,
        x,
        ..
    } = frame;
    let points = lines.iter().flat_map(|line| line.pieces.iter().flatten());
    let (least, most) = points.fold((f64::MAX, 0.0_f64), |(least, most), &(_, y)| {
        (least.min(y), most.max(y))
    });
    if least > most {
        return format!("<figure>\n<h2>{title}</h2>\n<p>Nothing was answered.</p>\n</figure>\n");
    }
    let y = (frame.y)(least, most);
    let (mut legend, mut curves, mut grid) = (String::new(), String::new(), String::new());
    for (index, line) in lines.iter().enumerate() {
        // The ninth line has the colour of the first, but a different dash pattern.
        let (colour, dashes) = (index % LOOKS, (index + index / LOOKS) % LOOKS);
        let look = format!("style=\"stroke:var(--c{colour});stroke-dasharray:var(--d{dashes})\"");
        let name = escaped(&line.name);
        let none = if line.pieces.is_empty() {
            " (no answers)"
        } else {
            ""
        };
        let _ = writeln!(
            legend,
            "<li><svg class=\"key\" aria-hidden=\"true\"><path {look} d=\"M2 6h36\"/></svg> \
             {name}{none}</li>"
        );
        let _ = writeln!(curves, "<path {look} d=\"{}\"/>", path(line, x, &y));
    }
    for (place, tick) in x.ticks() {
        let (percent, label) = (100.0 * place, &tick.label);
        let class = if tick.is_wide { "x wide" } else { "x" };
        let _ = writeln!(
            grid,
            "<line x1=\"{percent:.2}%\" x2=\"{percent:.2}%\" y2=\"100%\"/>\
             <text class=\"{class}\" x=\"{percent:.2}%\" y=\"100%\" dy=\"18\">{label}</text>"
        );
    }
    for (place, tick) in y.ticks() {
        let (percent, label) = (100.0 * (1.0 - place), &tick.label);
        let _ = writeln!(
            grid,
            "<line x2=\"100%\" y1=\"{percent:.2}%\" y2=\"{percent:.2}%\"/>\
             <text class=\"y\" y=\"{percent:.2}%\" dx=\"-8\" dy=\"4\">{label}</text>"
        );
    }
    format!(
        "<figure>\n<h2>{title}</h2>\n<ul>\n{legend}</ul>\n<p>{y_name}</p>\n\
         <svg class=\"plot\" role=\"img\">\n<title>{title}</title>\n\
         <desc>{y_name} by {x_name}; the table has the main figures.</desc>\n{grid}\
         <svg viewBox=\"0 0 1000 1000\" preserveAspectRatio=\"none\">\n{curves}</svg>\n</svg>\n\
         <p class=\"x\">{x_name}</p>\n</figure>\n"
    )
}

/// The path of a line in a square of 1,000 by 1,000.
fn path(line: &Line, x: &Axis, y: &Axis) -> String {
    let mut path = String::new();
    for piece in &line.pieces {
        for (index, point) in piece.iter().enumerate() {
            let command = if index == 0 { 'M' } else { 'L' };
            let (x, y) = (1e3 * x.place(point.0), 1e3 * (1.0 - y.place(point.1)));
            let _ = write!(path, "{command}{x:.1} {y:.1}");
        }
    }
    path
}

/// Escapes text for use between tags.
pub(super) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
