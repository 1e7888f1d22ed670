//! A client that begins many large messages and completes none. It speaks HTTP/2 itself, because a
//! gRPC client sends only complete messages.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use grpcio::{RpcContext, Service, UnarySink};
use raftgrid_proto::v1::{StateRequest, StateResponse};
use raftgrid_rpc::environment;
use raftgrid_rpc::methods::CLUSTER_STATE;
use raftgrid_rpc::serve::{
    BUFFER_BYTES_MAX, Handlers, STREAMS_PER_CONNECTION_MAX, listen_mutual, listen_with,
};

const SMALL_BUFFER_BYTES: usize = 16 << 20;
/// What the client sends of each message, and the size that it announces.
const SENT_BYTES: usize = 1 << 20;
const MESSAGE_BYTES: u32 = 4 << 20;
const MESSAGES: u32 = 64;
const FRAME_BYTES: usize = 16 << 10;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

struct Http2(TcpStream);

impl Http2 {
    fn connect(port: u16) -> Self {
        let mut connection =
            Self(TcpStream::connect(("127.0.0.1", port)).expect("the port is open"));
        connection.0.set_read_timeout(Some(Duration::from_secs(60))).expect("not zero");
        connection.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").expect("the server reads");
        connection.send(SETTINGS, 0, 0, &[]);
        connection
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("a frame is small").to_be_bytes();
        let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        self.0.write_all(&[&head[..], payload].concat()).expect("the server reads");
    }

    fn receive(&mut self) -> (u8, u8, u32, Vec<u8>) {
        let mut head = [0; 9];
        self.0.read_exact(&mut head).expect("the server answers");
        let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| (sum << 8) | u32::from(*byte));
        let mut payload = vec![0; number(&head[..3]) as usize];
        self.0.read_exact(&mut payload).expect("the frame is complete");
        (head[3], head[4], number(&head[5..]) & 0x7fff_ffff, payload)
    }
}

/// The headers of a call, without compression.
fn headers(path: &str) -> Vec<u8> {
    let text = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
    // POST, http, then the path, the authority and the content type by the numbers of their names.
    let mut block = vec![0x83, 0x86, 0x04];
    block.extend(text(path));
    block.push(0x01);
    block.extend(text("test"));
    block.extend([0x0f, 0x10]);
    block.extend(text("application/grpc"));
    block.push(0x00);
    block.extend(text("te"));
    block.extend(text("trailers"));
    block
}

/// Begins `MESSAGES` calls and sends a part of each message. Returns whether the server ended one
/// of them before it had received all parts.
fn server_ends_a_call(port: u16) -> bool {
    let mut connection = Http2::connect(port);
    let streams: Vec<u32> = (0..MESSAGES).map(|number| 2 * number + 1).collect();
    let mut window = 65_535_i64;
    let mut stream_window = 65_535_i64;
    let mut granted: BTreeMap<u32, i64> = BTreeMap::new();
    let mut sent: BTreeMap<u32, usize> = BTreeMap::new();
    for stream in &streams {
        connection.send(HEADERS, END_HEADERS, *stream, &headers(CLUSTER_STATE.method.name));
    }
    let mut pinged = false;
    loop {
        let ready = streams.iter().find(|stream| {
            let done = sent.get(stream).copied().unwrap_or(0);
            let left = stream_window + granted.get(stream).copied().unwrap_or(0) - done as i64;
            done < SENT_BYTES && left >= FRAME_BYTES as i64 && window >= FRAME_BYTES as i64
        });
        if let Some(stream) = ready {
            let done = sent.entry(*stream).or_default();
            let mut data = vec![0; FRAME_BYTES];
            if *done == 0 {
                data[1..5].copy_from_slice(&MESSAGE_BYTES.to_be_bytes());
            }
            *done += FRAME_BYTES;
            window -= FRAME_BYTES as i64;
            connection.send(DATA, 0, *stream, &data);
            continue;
        }
        // The server grants all windows early, so its resets may still be unread. The answer to a
        // ping comes after them.
        if !pinged
            && streams.iter().all(|stream| sent.get(stream).is_some_and(|done| *done >= SENT_BYTES))
        {
            connection.send(PING, 0, 0, &[0; 8]);
            pinged = true;
        }
        let (kind, flags, stream, payload) = connection.receive();
        let number =
            |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().expect("four bytes"));
        match kind {
            SETTINGS if flags & ACK == 0 => {
                for at in (0..payload.len()).step_by(6).filter(|at| payload[*at..*at + 2] == [0, 4])
                {
                    stream_window = i64::from(number(at + 2));
                }
                connection.send(SETTINGS, ACK, 0, &[]);
            }
            PING if flags & ACK == 0 => connection.send(PING, ACK, 0, &payload),
            PING => return false,
            WINDOW_UPDATE if stream == 0 => window += i64::from(number(0)),
            WINDOW_UPDATE => *granted.entry(stream).or_default() += i64::from(number(0)),
            RST_STREAM | GOAWAY | HEADERS => return true,
            _ => {}
        }
    }
}

fn service() -> Service {
    Handlers::new()
        .unary(
            &CLUSTER_STATE,
            |ctx: RpcContext<'_>, _: StateRequest, sink: UnarySink<StateResponse>| {
                ctx.spawn(async move {
                    let _ = sink.success(StateResponse::new()).await;
                });
            },
        )
        .build()
}

#[test]
fn unfinished_messages_cannot_fill_the_memory() {
    let ends_a_call = |buffer_bytes_max: usize| {
        let env = environment("memory");
        let (_server, port) = listen_with(
            &env,
            "127.0.0.1:0",
            vec![service()],
            STREAMS_PER_CONNECTION_MAX,
            buffer_bytes_max,
            None,
        )
        .expect("a port is free");
        server_ends_a_call(port)
    };
    assert!(!ends_a_call(BUFFER_BYTES_MAX), "the messages themselves are valid");
    // gRPC frees memory in the background, so the answer to the ping can come first.
    assert!((0..20).any(|_| ends_a_call(SMALL_BUFFER_BYTES)));
}

#[test]
fn a_replica_can_send_several_chunks_in_one_round_trip() {
    let env = environment("windows");
    let (_server, port) =
        listen_mutual(&env, "127.0.0.1:0", Vec::new(), None).expect("a port is free");
    let mut connection = Http2::connect(port);
    let mut window = 65_535;
    let mut pings = 0;
    // gRPC may take a window back once it is acknowledged, so look after a few round trips.
    while pings < 3 {
        match connection.receive() {
            (SETTINGS, 0, _, payload) => {
                for setting in payload.chunks(6).filter(|setting| setting[..2] == [0, 4]) {
                    window = u32::from_be_bytes(setting[2..].try_into().expect("four bytes"));
                }
                connection.send(SETTINGS, ACK, 0, &[]);
            }
            (SETTINGS | PING, ACK, ..) => {
                pings += 1;
                connection.send(PING, 0, 0, &[0; 8]);
            }
            _ => {}
        }
    }
    assert!(window > 3 << 20, "{window}");
}
