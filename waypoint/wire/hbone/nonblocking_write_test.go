package hbone

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
)

// writeUntilSocketIsFull calls WriteNonBlocking on c until it returns false. It
// returns all data that c has accepted.
func writeUntilSocketIsFull(c *TLSConn) []byte {
	var all []byte
	for i := 0; ; i++ {
		p := bytes.Repeat([]byte{byte(i)}, 8000)
		if all = append(all, p...); !c.WriteNonBlocking(p) {
			return all
		}
	}
}

func TestFinishWriteSendsTheRestOfANonBlockingWrite(t *testing.T) {
	server, client := newTLSPair(t)
	want := append(writeUntilSocketIsFull(server), "end"...)
	go func() {
		err := server.FinishWrite()
		if err == nil {
			_, err = server.Write([]byte("end"))
		}
		if err != nil {
			t.Error(err)
		}
		_ = server.CloseWrite()
	}()
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, want) {
		t.Errorf("received %d bytes with error %v, want the %d bytes that were written", len(got), err, len(want))
	}
}

func TestFinishWriteReturnsTheErrorOfANonBlockingWrite(t *testing.T) {
	for name, closeConn := range map[string]func(*TLSConn) error{
		"TLS connection": (*TLSConn).Close,
		"socket":         func(c *TLSConn) error { return c.NetConn().Close() },
	} {
		server, _ := newTLSPair(t)
		_ = closeConn(server)
		if server.WriteNonBlocking([]byte("lost")) {
			t.Errorf("closed %s: the write succeeded", name)
		}
		if err := server.FinishWrite(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("closed %s: FinishWrite returned %v, want %v", name, err, net.ErrClosed)
		}
	}
}
