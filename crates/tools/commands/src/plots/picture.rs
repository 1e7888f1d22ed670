//! Draws curves into a PNG or SVG file, one panel for each.

use std::error::Error;
use std::fs::File;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::register_font;
use raftgrid_terminal::failure::{Failure, Result};

use crate::plots::curve::Curve;

const WIDTH_PIXELS: u32 = 960;
const PANEL_HEIGHT_PIXELS: u32 = 360;
/// Panels of one picture; more are not readable.
pub const PANELS_MAX: usize = 6;
const RGB_BYTES: usize = 3;
const FONT: &str = "DejaVu Sans";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Png,
    Svg,
}

impl Form {
    /// Fails unless the path ends in `.png` or `.svg`.
    pub fn from_path(path: &Path) -> Result<Self> {
        match path.extension().and_then(|end| end.to_str()) {
            Some("png") => Ok(Self::Png),
            Some("svg") => Ok(Self::Svg),
            Some(_) | None => {
                let cause = format!("{} is neither .png nor .svg", path.display());
                Err(Failure::usage(cause, "-f loss.png"))
            }
        }
    }
}

/// Writes a picture with a panel for each of 1 to [`PANELS_MAX`] curves.
pub fn draw(path: &Path, form: Form, title: &str, curves: &[Curve]) -> Result<()> {
    // The program brings its font: a machine without a screen may have none.
    if register_font(FONT, FontStyle::Normal, dejavu::sans::regular()).is_err() {
        return Err(Failure::new("failed to read the font of this program", "-f loss.svg"));
    }
    let size =
        (WIDTH_PIXELS, PANEL_HEIGHT_PIXELS * u32::try_from(curves.len()).expect("a few panels"));
    let drawn = match form {
        Form::Png => write_png(path, size, title, curves).map_err(|e| e.to_string()),
        Form::Svg => panels(&SVGBackend::new(path, size).into_drawing_area(), title, curves)
            .map_err(|e| e.to_string()),
    };
    let hint = "a folder that exists and may be written";
    drawn.map_err(|cause| {
        Failure::new(format!("failed to write the picture: {cause}"), hint).about(path.display())
    })
}

fn write_png(
    path: &Path,
    size: (u32, u32),
    title: &str,
    curves: &[Curve],
) -> std::result::Result<(), Box<dyn Error>> {
    let (width, height) = size;
    let mut pixels = vec![0; width as usize * height as usize * RGB_BYTES];
    panels(&BitMapBackend::with_buffer(&mut pixels, size).into_drawing_area(), title, curves)?;
    let mut encoder = png::Encoder::new(File::create(path)?, width, height);
    encoder.set_color(png::ColorType::Rgb);
    let mut writer = encoder.write_header()?;
    writer.write_image_data(&pixels)?;
    Ok(writer.finish()?)
}

/// Draws the panels below each other.
fn panels<B: DrawingBackend>(
    area: &DrawingArea<B, Shift>,
    title: &str,
    curves: &[Curve],
) -> std::result::Result<(), DrawingAreaErrorKind<B::ErrorType>> {
    area.fill(&WHITE)?;
    let parts = area.split_evenly((curves.len(), 1));
    for (at, (part, curve)) in parts.iter().zip(curves).enumerate() {
        let caption =
            if at == 0 { format!("{title}: {}", curve.metric) } else { curve.metric.clone() };
        panel(part, &caption, curve, &Palette99::pick(at))?;
    }
    area.present()
}

fn panel<B: DrawingBackend>(
    area: &DrawingArea<B, Shift>,
    caption: &str,
    curve: &Curve,
    color: &PaletteColor<Palette99>,
) -> std::result::Result<(), DrawingAreaErrorKind<B::ErrorType>> {
    let (rounds, values) = ranges(&curve.points);
    let mut chart = ChartBuilder::on(area)
        .caption(caption, (FONT, 20))
        .margin(14)
        // Half of the last label lies beyond the axis.
        .margin_right(40)
        .x_label_area_size(36)
        .y_label_area_size(72)
        .build_cartesian_2d(rounds, values)?;
    let mut mesh = chart.configure_mesh();
    mesh.x_desc("round")
        .label_style((FONT, 14))
        .axis_desc_style((FONT, 14))
        .light_line_style(WHITE)
        .draw()?;
    let points = curve.points.iter().copied();
    chart.draw_series(LineSeries::new(points.clone(), color.stroke_width(2)))?;
    // With few points, each gets a circle.
    if curve.points.len() <= 60 {
        chart.draw_series(points.map(|point| Circle::new(point, 3, color.filled())))?;
    }
    Ok(())
}

/// Ranges of the axes, with a margin above and below. Never empty.
fn ranges(points: &[(u64, f64)]) -> (std::ops::Range<u64>, std::ops::Range<f64>) {
    let first = points.first().map_or(0, |(round, _)| *round);
    let last = points.last().map_or(1, |(round, _)| *round);
    let least = points.iter().map(|(_, value)| *value).fold(f64::INFINITY, f64::min).max(-1e300);
    let most = points.iter().map(|(_, value)| *value).fold(f64::NEG_INFINITY, f64::max).min(1e300);
    let room = match most - least {
        span if span > 0.0 => span * 0.05,
        _ => most.abs().max(1.0) * 0.05,
    };
    (first..last.max(first + 1), least - room..most + room)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plots::curve::Curves;

    fn curves() -> Curves {
        let mut curves = Curves::default();
        for round in 1..=80_u64 {
            let share = 1.0 / round as f64;
            curves
                .add(round, &format!("{{\"loss\":{},\"accuracy\":{}}}", 2.3 * share, 1.0 - share));
        }
        curves
    }

    #[test]
    fn a_picture_has_a_panel_for_each_metric() {
        let folder = tempfile::tempdir().unwrap();
        let chosen = curves().all().to_vec();
        let svg = folder.path().join("a.svg");
        draw(&svg, Form::Svg, "digits", &chosen).unwrap();
        let text = std::fs::read_to_string(&svg).unwrap();
        assert!(
            text.contains("digits: loss")
                && text.contains("accuracy")
                && text.contains("height=\"720\"")
        );
        assert!(text.lines().any(|label| label == "50"), "rounds are whole numbers: {text}");
        let png = folder.path().join("a.png");
        draw(&png, Form::Png, "digits", &chosen).unwrap();
        let bytes = std::fs::read(&png).unwrap();
        assert_eq!(bytes[..8], *b"\x89PNG\r\n\x1a\n");
        // A PNG begins with its width and height.
        assert_eq!(
            (&bytes[16..20], &bytes[20..24]),
            (&960_u32.to_be_bytes()[..], &720_u32.to_be_bytes()[..])
        );
        let nowhere = folder.path().join("none/a.png");
        assert!(
            draw(&nowhere, Form::Png, "digits", &chosen)
                .unwrap_err()
                .to_string()
                .contains("none/a.png")
        );
    }

    #[test]
    fn one_point_and_equal_points_are_drawn_too() {
        let folder = tempfile::tempdir().unwrap();
        for (name, points) in [
            ("one", vec![(1, 0.5)]),
            ("equal", vec![(1, 0.0), (2, 0.0)]),
            ("far", vec![(1, f64::MAX)]),
        ] {
            let curve = Curve { metric: name.to_owned(), points };
            draw(&folder.path().join(format!("{name}.svg")), Form::Svg, "t", &[curve]).unwrap();
        }
    }

    #[test]
    fn the_ending_chooses_the_form() {
        let form = Form::from_path(Path::new("a.jpeg")).unwrap_err().to_string();
        assert!(form.ends_with("try: -f loss.png"), "{form}");
        assert!(Form::from_path(Path::new("loss.png")).unwrap() == Form::Png);
    }
}
