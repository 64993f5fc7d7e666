package backend

import (
	"errors"
	"io"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// EchoMessageLength is the length of a TCP echo message, in bytes. The first
// byte of a message is 0, which cannot begin an HTTP request.
const EchoMessageLength = DefaultBodyLength

// EchoMessage returns a new message for the TCP echo service.
func EchoMessage() []byte {
	m := defaultResponse[len(defaultResponse)-EchoMessageLength:]
	return append([]byte{0}, m[1:]...)
}

func isEchoMessage(buffered []byte) bool { return len(buffered) > 0 && buffered[0] == 0 }

// echo writes back everything it receives on st, starting with the bytes in
// buffered, which have already been read. It counts each complete message as
// one request.
func (s *Server) echo(st *h2.Stream, buffered []byte) {
	buf := make([]byte, 16<<10)
	n, total := copy(buf, buffered), 0
	for {
		if _, err := st.Write(buf[:n]); err != nil {
			return
		}
		before := total / EchoMessageLength
		total += n
		s.requestCount.Add(int64(total/EchoMessageLength - before))
		var err error
		if n, err = st.Read(buf); err != nil {
			if errors.Is(err, io.EOF) {
				_ = st.CloseWrite(nil) // the peer may have disconnected
			}
			return
		}
	}
}
