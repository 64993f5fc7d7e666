package backend

import (
	"errors"
	"io"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// MessageLength is the length of a message of the TCP service in bytes. Its first byte is 0, with which no request begins.
const EchoMessageLength = BodyLength

// EchoMessage makes a message of the TCP service.
func EchoMessage() []byte {
	m := defaultResponse[len(defaultResponse)-EchoMessageLength:]
	return append([]byte{0}, m[1:]...)
}

func isEcho(read []byte) bool { return len(read) > 0 && read[0] == 0 }

// echo sends back what comes, and counts a request for each whole message.
func (s *Server) echo(st *h2.Stream, read []byte) {
	buf := make([]byte, 16<<10)
	n, total := copy(buf, read), 0
	for {
		if _, err := st.Write(buf[:n]); err != nil {
			return
		}
		before := total / EchoMessageLength
		total += n
		s.requests.Add(int64(total/EchoMessageLength - before))
		var err error
		if n, err = st.Read(buf); err != nil {
			if errors.Is(err, io.EOF) {
				_ = st.CloseWrite(nil) // the peer may have gone
			}
			return
		}
	}
}
