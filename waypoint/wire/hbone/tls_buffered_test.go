package hbone

import (
	"crypto/tls"
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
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

// TestSessionTicketIsNotReadableData verifies that a new TLS 1.3 connection can
// wait in a pool, although the server has sent a ticket after the handshake.
func TestSessionTicketIsNotReadableData(t *testing.T) {
	serverConfig := newServerTLSConfig()
	serverConfig.SessionTicketsDisabled = false
	// With this setting, the ticket follows the client's last handshake message.
	serverConfig.ClientAuth = tls.RequestClientCert
	l, err := tls.Listen("tcp", "127.0.0.1:0", serverConfig)
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = io.Copy(io.Discard, c) // until the client closes
			_ = c.Close()
		}
	}()
	raw, err := net.Dial("tcp", l.Addr().String())
	testutil.NoError(t, err)
	client := TLSClient(raw, &tls.Config{InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(1)})
	defer func() { _ = client.Close() }()
	testutil.NoError(t, client.Handshake())
	testutil.WaitFor(t, "the ticket to arrive", func() bool { return h1.IsSocketReadable(raw.(*net.TCPConn)) })

	if client.CanReadWithoutBlocking() && runtime.GOOS == "linux" { // others cannot read without blocking
		t.Error("CanReadWithoutBlocking() after a session ticket = true, want false")
	}
}
