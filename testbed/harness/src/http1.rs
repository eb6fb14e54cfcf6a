//! A minimal HTTP/1 client for tests. It sends exactly the fields that it is given, and uses a connection only once.
//!
//! [`Request::send`] covers plain TCP. For TLS, Unix sockets and asynchronous or streamed exchanges, write
//! [`Request::to_bytes`] or [`Request::head`] to the stream, and parse what comes back with [`Response::read`].

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

/// How long a read may block. It is generous because test machines are busy.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// A request.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request line and the fields, each with its line ending.
    lines: String,
    body: String,
}

impl Request {
    /// Creates an HTTP/1.0 request without fields. `line` is the method and the path, such as `GET /health`.
    pub fn http10(line: &str) -> Request {
        Request { lines: format!("{line} HTTP/1.0\r\n"), body: String::new() }
    }

    /// Creates an HTTP/1.1 request with only the field `Host`.
    pub fn http11(line: &str, host: &str) -> Request {
        Request { lines: format!("{line} HTTP/1.1\r\n"), body: String::new() }.field("Host", host)
    }

    /// Adds a field.
    pub fn field(self, name: &str, value: impl std::fmt::Display) -> Request {
        self.fields(&format!("{name}: {value}\r\n"))
    }

    /// Adds any number of fields, each of which ends with CRLF.
    pub fn fields(self, lines: &str) -> Request {
        Request { lines: self.lines + lines, ..self }
    }

    /// Sets the body and its `Content-Length`.
    pub fn body(self, body: &str) -> Request {
        Request { body: body.into(), ..self.field("Content-Length", body.len()) }
    }

    /// Returns everything that precedes the body.
    pub fn head(&self) -> String {
        format!("{}\r\n", self.lines)
    }

    /// Returns the complete request.
    pub fn to_bytes(&self) -> Vec<u8> {
        (self.head() + &self.body).into()
    }

    /// Connects to a loopback port and sends only the head.
    ///
    /// # Panics
    /// Panics on an I/O error.
    pub fn send_head(&self, port: u16) -> BufReader<TcpStream> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("the port accepts connections");
        stream.set_read_timeout(Some(READ_TIMEOUT)).expect("the timeout is not zero");
        stream.write_all(self.head().as_bytes()).expect("the head is written");
        BufReader::new(stream)
    }

    /// Sends the request to a loopback port, and returns the response.
    ///
    /// # Panics
    /// Panics on an I/O error or a malformed response.
    pub fn send(&self, port: u16) -> Response {
        let mut stream = self.send_head(port);
        stream.get_mut().write_all(self.body.as_bytes()).expect("the body is written");
        Response::read(stream).expect("a response arrives")
    }
}

/// Encodes one chunk of a body with `Transfer-Encoding: chunked`. An empty chunk ends the body.
pub fn chunk(text: &str) -> Vec<u8> {
    format!("{:x}\r\n{text}\r\n", text.len()).into()
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the fields.
    pub head: String,
    /// The body. A chunked one is not decoded.
    pub body: String,
}

impl Response {
    /// Reads a response. Its body ends after its `Content-Length`, or else with the stream.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the response is malformed or truncated.
    pub fn read(mut from: impl BufRead) -> io::Result<Response> {
        let mut response = Response::read_head(&mut from)?;
        let length = response.content_length();
        from.take(length.unwrap_or(u64::MAX)).read_to_string(&mut response.body)?;
        if length.is_some_and(|length| length != response.body.len() as u64) {
            return Err(io::Error::other(format!("the body is truncated: {response:?}")));
        }
        Ok(response)
    }

    /// Reads a response up to its body.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the head is malformed or truncated.
    pub fn read_head(mut from: impl BufRead) -> io::Result<Response> {
        let mut head = String::new();
        while from.read_line(&mut head)? > 0 && !head.ends_with("\r\n\r\n") {}
        let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.get(2..5)?.parse().ok());
        match status.filter(|_| head.ends_with("\r\n\r\n")) {
            Some(status) => Ok(Response { status, head, body: String::new() }),
            None => Err(io::Error::other(format!("this is not the head of a response: {head:?}"))),
        }
    }

    /// Returns the value of the field `Content-Length`.
    pub fn content_length(&self) -> Option<u64> {
        let mut fields = self.head.lines().filter_map(|line| line.split_once(": "));
        fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length"))?.1.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_only_the_fields_that_it_was_given() {
        assert_eq!(Request::http10("GET /").to_bytes(), b"GET / HTTP/1.0\r\n\r\n");
        let request = Request::http11("POST /a", "h").field("A", 1).body("{}");
        assert_eq!(request.to_bytes(), b"POST /a HTTP/1.1\r\nHost: h\r\nA: 1\r\nContent-Length: 2\r\n\r\n{}");
    }

    #[test]
    fn a_response_ends_at_its_length_or_with_the_stream_and_must_be_complete() {
        let read = |text: &str| Response::read(text.as_bytes()).ok().map(|it| (it.status, it.body));
        assert_eq!(read("HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\nabc"), Some((404, "ab".into())));
        assert_eq!(read("HTTP/1.0 200 OK\r\n\r\nabc"), Some((200, "abc".into())));
        for text in ["", "HTTP/1.0 200 OK\r\n", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na", "SSH-2.0 200\r\n\r\n"]
        {
            assert_eq!(read(text), None, "{text:?}");
        }
    }
}
