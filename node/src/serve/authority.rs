//! Connections to the admin socket. The gRPC libraries of Python, C++ and Ruby send the socket's path as `:authority`,
//! with `%2F` for each slash. The HTTP/2 library resets such a stream (hyperium/h2#442), so each connection replaces
//! these characters first. The length of the header stays, and with it the client's picture of the header table.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;
use tonic::transport::server::{Connected, UdsConnectInfo};

/// Length of a client's preface, in bytes (RFC 9113, section 3.4).
const PREFACE_BYTES: usize = 24;
/// Length of a frame's header, in bytes (RFC 9113, section 4.1).
const HEADER_BYTES: usize = 9;
/// Type of the frame HEADERS.
const HEADERS: u8 = 1;
/// Flags of a frame HEADERS with further fields in front of the headers: PADDED and PRIORITY.
const FURTHER_FIELDS: u8 = 0x28;
/// Maximum length of a frame that the server accepts, in bytes.
const MAX_FRAME_BYTES: usize = 16 << 10;
/// Index of `:authority` in the static table (RFC 7541, appendix A).
const AUTHORITY: usize = 1;
/// Bit of an integer's further byte that announces another byte (RFC 7541, section 5.1).
const CONTINUES: u8 = 0x80;
/// Bit of a string's first byte that marks the Huffman code (RFC 7541, section 5.2).
const HUFFMAN: u8 = 0x80;
/// Number of bits for the length in a string's first byte.
const LENGTH_BITS: u32 = 7;

/// Connection whose requests have a valid authority.
pub(super) struct AdminConnection {
    reader: StreamReader<FramedRead<OwnedReadHalf, Frames>, BytesMut>,
    writer: OwnedWriteHalf,
    info: UdsConnectInfo,
}

impl From<UnixStream> for AdminConnection {
    fn from(stream: UnixStream) -> Self {
        let info = stream.connect_info();
        let (reader, writer) = stream.into_split();
        let frames = FramedRead::new(reader, Frames { unread: PREFACE_BYTES });
        Self { reader: StreamReader::new(frames), writer, info }
    }
}

impl Connected for AdminConnection {
    type ConnectInfo = UdsConnectInfo;

    fn connect_info(&self) -> UdsConnectInfo {
        self.info.clone()
    }
}

impl AsyncRead for AdminConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl AsyncWrite for AdminConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.writer).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}

/// Finds the frames HEADERS in a client's bytes, and passes all other bytes on.
struct Frames {
    /// Number of bytes up to the next frame.
    unread: usize,
}

impl Decoder for Frames {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, bytes: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        // Number of bytes that the server may get.
        let mut ready = 0;
        loop {
            let passed = self.unread.min(bytes.len() - ready);
            ready += passed;
            self.unread -= passed;

            // A frame begins with three bytes of length, its type and its flags.
            let Some(&[high, middle, low, kind, flags, ..]) = bytes.get(ready..ready + HEADER_BYTES) else { break };
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;

            if kind == HEADERS && flags & FURTHER_FIELDS == 0 && length <= MAX_FRAME_BYTES {
                // Hold the frame back until the frame is complete.
                let start = ready + HEADER_BYTES;
                let Some(block) = bytes.get_mut(start..start + length) else { break };
                sanitize_authority(block);
            }
            self.unread = HEADER_BYTES + length;
        }

        Ok((ready > 0).then(|| bytes.split_to(ready)))
    }
}

/// Replaces the characters of `:authority` that the HTTP/2 library refuses.
fn sanitize_authority(block: &mut [u8]) {
    let Some(value) = authority(block) else { return };
    for byte in value {
        if matches!(*byte, b'%' | b'/') {
            *byte = b'-';
        }
    }
}

/// Returns the value of `:authority` in a block of headers, if the block has the value as plain text (RFC 7541,
/// section 6).
fn authority(block: &mut [u8]) -> Option<&mut [u8]> {
    let mut position = 0;
    loop {
        // The high bits of the first byte select the representation. The other bits begin an integer.
        let (prefix_bits, is_literal) = match *block.get(position)? {
            // Indexed field (section 6.1).
            0b1000_0000.. => (7, false),
            // Literal with incremental indexing (section 6.2.1).
            0b0100_0000.. => (6, true),
            // Update of the table's size (section 6.3).
            0b0010_0000.. => (5, false),
            // Literal without indexing, or never indexed (sections 6.2.2 and 6.2.3).
            _ => (4, true),
        };
        let index = integer(block, &mut position, prefix_bits)?;
        if !is_literal {
            continue;
        }

        // After index 0, the name follows as a string.
        let name = if index == 0 { Some(string(block, &mut position)?) } else { None };
        let value = string(block, &mut position)?;

        if index == AUTHORITY || name.is_some_and(|name| block.get(name.bytes) == Some(b":authority")) {
            return if value.is_plain { block.get_mut(value.bytes) } else { None };
        }
    }
}

/// Reads an integer whose first byte has this number of bits (RFC 7541, section 5.1).
fn integer(block: &[u8], position: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mut next_byte = || {
        *position += 1;
        block.get(*position - 1).copied()
    };

    let prefix_max = (1 << prefix_bits) - 1;
    let mut value = usize::from(next_byte()?) & prefix_max;
    if value < prefix_max {
        return Some(value);
    }

    // Each further byte has seven bits. Three bytes are enough for any length within a frame.
    for shift in [0, 7, 14] {
        let byte = next_byte()?;
        value += usize::from(byte & !CONTINUES) << shift;
        if byte & CONTINUES == 0 {
            return Some(value);
        }
    }
    None
}

/// String in a block of headers.
struct HeaderString {
    /// Position of the content. The range can end behind the block.
    bytes: Range<usize>,
    /// True if the string has no Huffman code.
    is_plain: bool,
}

/// Skips a string, and returns its position (RFC 7541, section 5.2).
fn string(block: &[u8], position: &mut usize) -> Option<HeaderString> {
    let is_plain = *block.get(*position)? & HUFFMAN == 0;
    let length = integer(block, position, LENGTH_BITS)?;

    let start = *position;
    *position += length;
    Some(HeaderString { bytes: start..*position, is_plain })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes of a client: the preface, a frame DATA and a frame HEADERS with the same content.
    fn client(content: &[u8], headers: &[u8]) -> Vec<u8> {
        let frame = |kind, bytes: &[u8]| [&[0, 0, bytes.len() as u8, kind, 4, 0, 0, 0, 1], bytes].concat();
        [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(0, content), frame(HEADERS, headers)].concat()
    }

    fn passed(bytes: &[u8], part: usize) -> Vec<u8> {
        let (mut frames, mut buffer, mut passed) = (Frames { unread: PREFACE_BYTES }, BytesMut::new(), Vec::new());
        for part in bytes.chunks(part) {
            buffer.extend(part);
            passed.extend(frames.decode(&mut buffer).unwrap().unwrap_or_default());
        }
        [&passed, &buffer[..]].concat()
    }

    const SENT: &[u8] = b"\x83\x40\x05:path\x03/%/\x40\x0a:authority\x07run%2Fa";

    #[test]
    fn only_the_authority_changes() {
        let mended: &[u8] = b"\x83\x40\x05:path\x03/%/\x40\x0a:authority\x07run-2Fa";
        for (sent, mended) in [(SENT, mended), (b"\x41\x04/a/b", b"\x41\x04-a-b"), (b"\x41\x82%/", b"\x41\x82%/")] {
            for part in [1, 7, 1000] {
                assert_eq!(passed(&client(sent, sent), part), client(sent, mended));
            }
        }
    }

    #[test]
    fn fuzz_admin_connection() {
        pontoon_fuzz::run(&[client(SENT, SENT)], |bytes| assert_eq!(passed(bytes, 5).len(), bytes.len()));
    }
}
