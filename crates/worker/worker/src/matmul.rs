//! The `matmul` task: C = A·B for two n × n matrices of f64, computed in blocks.
//!
//! The elements come from splitmix64 (Steele, Lea, Flood, "Fast splittable pseudorandom number
//! generators", 2014) started at `seed`: first A row by row, then B. Output x gives the element (x
//! >> 11) · 2⁻⁵³ − ½.
//!
//! The checksum is the sum of `C[i][j]`, row by row, as f64. It is the same on every machine,
//! because each `C[i][j]` adds its products in the order of k, without fused multiply-add, whatever
//! the block size.

use std::time::Instant;

use raftgrid_base::SplitMix64;

/// Rows of A in a block.
const BLOCK_ROWS: usize = 64;
/// Columns of A, and rows of B, in a block.
const BLOCK_INNER: usize = 64;
/// Columns of B in a block. Two blocks of B fit into the second-level cache.
const BLOCK_COLUMNS: usize = 512;

/// Returns the next value in −½ .. ½.
fn next_value(random: &mut SplitMix64) -> f64 {
    (random.next_u64() >> 11) as f64 * (1.0 / (1u64 << 53) as f64) - 0.5
}

/// Result of a `matmul` task.
#[derive(Clone, Debug, serde::Serialize)]
pub struct MatmulResult {
    /// Sum of `C[i][j]`, row by row.
    pub checksum: f64,
    /// Speed of the multiplication in 10⁹ operations per second, counted as 2 n³ operations.
    pub gflops: f64,
    /// The matrices are n × n.
    pub n: usize,
    /// Time of the multiplication alone.
    pub seconds: f64,
}

/// Returns A and B, each n × n, row by row.
pub fn matrices(n: usize, seed: u64) -> (Vec<f64>, Vec<f64>) {
    let mut random = SplitMix64::new(seed);
    let mut matrix = || (0..n * n).map(|_| next_value(&mut random)).collect::<Vec<f64>>();
    let a = matrix();
    (a, matrix())
}

/// Returns C = A·B, n × n, row by row.
pub fn product(a: &[f64], b: &[f64], n: usize) -> Vec<f64> {
    let mut c = vec![0.0; n * n];
    for column in (0..n).step_by(BLOCK_COLUMNS) {
        let column_end = (column + BLOCK_COLUMNS).min(n);
        for inner in (0..n).step_by(BLOCK_INNER) {
            let inner_end = (inner + BLOCK_INNER).min(n);
            for row in (0..n).step_by(BLOCK_ROWS) {
                for i in row..(row + BLOCK_ROWS).min(n) {
                    let target = &mut c[i * n + column..i * n + column_end];
                    for k in inner..inner_end {
                        let factor = a[i * n + k];
                        let source = &b[k * n + column..k * n + column_end];
                        add_scaled(target, source, factor);
                    }
                }
            }
        }
    }
    c
}

fn add_scaled(target: &mut [f64], source: &[f64], factor: f64) {
    for (sum, value) in target.iter_mut().zip(source) {
        *sum += factor * value;
    }
}

/// Runs the whole task.
pub fn run(n: usize, seed: u64) -> MatmulResult {
    let (a, b) = matrices(n, seed);
    let started = Instant::now();
    let c = product(&a, &b, n);
    let seconds = started.elapsed().as_secs_f64().max(1e-9);
    let checksum = c.iter().fold(0.0, |sum, value| sum + value);
    let operations = 2.0 * (n as f64).powi(3);
    MatmulResult { checksum, gflops: operations / seconds / 1e9, n, seconds }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generator_gives_the_published_sequence() {
        let mut random = SplitMix64::new(1_234_567);
        let first: Vec<u64> = (0..3).map(|_| random.next_u64()).collect();
        assert_eq!(
            first,
            [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]
        );
    }

    #[test]
    fn the_checksum_is_the_one_of_an_independent_program() {
        // Computed with plain loops in Python, which uses the same IEEE 754 doubles.
        for (n, seed, bits) in [
            (2, 1, 0x3fc7_ffe5_2b95_ae9f),
            (64, 7, 0xc040_40b6_ac1c_49cc),
            (100, 42, 0x4050_b13c_c3ba_8c53),
        ] {
            assert_eq!(run(n, seed).checksum.to_bits(), bits, "n = {n}, seed = {seed}");
        }
    }

    #[test]
    fn blocks_change_no_bit() {
        for n in [1, 2, 63, 64, 65, 130, 521] {
            let (a, b) = matrices(n, 7);
            let mut naive = vec![0.0; n * n];
            for i in 0..n {
                for j in 0..n {
                    naive[i * n + j] = (0..n).fold(0.0, |sum, k| sum + a[i * n + k] * b[k * n + j]);
                }
            }
            let blocked = product(&a, &b, n);
            assert!(naive.iter().zip(&blocked).all(|(x, y)| x.to_bits() == y.to_bits()), "n = {n}");
        }
    }
}
