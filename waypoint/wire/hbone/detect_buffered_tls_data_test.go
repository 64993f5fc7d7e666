package hbone

import (
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReadableSeesBufferedTLSData verifies that Readable detects unsolicited
// bytes that are buffered in the TLS layer, either in the response's record or
// in the next one. If they were mistaken for the next response, they would
// reach another client.
func TestReadableSeesBufferedTLSData(t *testing.T) {
	for _, c := range []struct {
		name   string
		writes []string
	}{
		{"in the answer's record", []string{"answerMORE"}},
		{"in the record behind", []string{"answer", "MORE"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			server, client := newTLSPair(t)
			conn := FromNetConn(client).(*TLSConn)
			if conn.CanReadWithoutBlocking() {
				t.Error("CanReadWithoutBlocking() without data = true, want false")
			}
			for _, w := range c.writes {
				if _, err := server.Write([]byte(w)); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(20 * time.Millisecond) // let both records arrive before reading
			if _, err := io.ReadFull(conn, make([]byte, len("answer"))); err != nil {
				t.Fatal(err)
			}
			if !conn.CanReadWithoutBlocking() {
				t.Error("CanReadWithoutBlocking() with buffered TLS data = false, want true")
			}
		})
	}
}

// TestTLSConnStillWorksAfterPollingForData verifies that calling Readable does
// not break a healthy TLS connection.
func TestTLSConnStillWorksAfterPollingForData(t *testing.T) {
	server, client := newTLSPair(t)
	conn := FromNetConn(client).(*TLSConn)
	for range 3 {
		if conn.CanReadWithoutBlocking() {
			t.Fatal("CanReadWithoutBlocking() without data = true, want false")
		}
		if _, err := conn.Write([]byte("ask")); err != nil {
			t.Fatal(err)
		}
		p := make([]byte, 6)
		if _, err := io.ReadFull(server, p[:3]); err != nil {
			t.Fatal(err)
		}
		if _, err := server.Write([]byte("answer")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(conn, p); err != nil || string(p) != "answer" {
			t.Fatalf(`ReadFull() = %q, %v, want "answer", nil`, p, err)
		}
	}
	_ = server.Close()
	testutil.WaitFor(t, "Readable to report the close", conn.CanReadWithoutBlocking)
}
