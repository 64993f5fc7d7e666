package hbone

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

// newSocketPair returns a socket and the other end of its loopback connection.
func newSocketPair(t *testing.T) (*socket, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	a, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	b, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return asSocket(a), b.(*net.TCPConn)
}

func TestSocketBehavesLikeTCPConn(t *testing.T) {
	t.Run("bytes both ways, more than the kernel takes at once", func(t *testing.T) {
		s, peer := newSocketPair(t)
		sent := bytes.Repeat([]byte("0123456789abcdef"), 1<<18) // 4 MiB
		go func() {
			_, _ = io.Copy(peer, peer) // echo the data
			_ = peer.CloseWrite()
		}()
		go func() {
			if n, err := s.Write(sent); n != len(sent) || err != nil {
				t.Errorf("Write() = %d, %v, want %d, nil", n, err, len(sent))
			}
			_ = s.CloseWrite()
		}()
		got, err := io.ReadAll(struct{ io.Reader }{s})
		if err != nil || !bytes.Equal(got, sent) {
			t.Errorf("ReadAll() = %d bytes, %v, want the %d bytes sent", len(got), err, len(sent))
		}
	})
	t.Run("a read that waits ends with the deadline, and the next one goes on", func(t *testing.T) {
		s, peer := newSocketPair(t)
		_ = s.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		var b [8]byte
		_, err := s.Read(b[:])
		var n net.Error
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Read() error = %v, want os.ErrDeadlineExceeded", err)
		}
		if !errors.As(err, &n) || !n.Timeout() {
			t.Errorf("Read() error = %v, want a net.Error that reports a timeout", err)
		}
		_ = s.SetReadDeadline(time.Time{})
		_, _ = peer.Write([]byte("hello"))
		if k, err := s.Read(b[:]); string(b[:k]) != "hello" || err != nil {
			t.Errorf(`Read() = %q, %v, want "hello", nil`, b[:k], err)
		}
	})
	t.Run("a write that waits ends with Close", func(t *testing.T) {
		s, peer := newSocketPair(t)
		go func() {
			_, _ = peer.Read(make([]byte, 1)) // the write has started; never read the rest
			_ = s.Close()
		}()
		n, err := s.Write(make([]byte, 64<<20))
		if !errors.Is(err, net.ErrClosed) || n == 0 {
			t.Errorf("Write() = %d, %v, want some bytes and net.ErrClosed", n, err)
		}
	})
	t.Run("a read that waits ends with Close", func(t *testing.T) {
		s, _ := newSocketPair(t)
		time.AfterFunc(20*time.Millisecond, func() { _ = s.Close() })
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Read() error = %v, want net.ErrClosed", err)
		}
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Read() after Close = %v, want net.ErrClosed", err)
		}
	})
	t.Run("the peer's end, and its reset", func(t *testing.T) {
		s, peer := newSocketPair(t)
		_ = peer.CloseWrite()
		if _, err := s.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("Read() error = %v, want EOF", err)
		}
		s, peer = newSocketPair(t)
		_ = peer.SetLinger(0)
		_ = peer.Close()
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("Read() error = %v, want ECONNRESET", err)
		}
		var err error
		for range 2 { // the first write may report the reset
			_, err = s.Write([]byte("x"))
		}
		if !errors.Is(err, syscall.EPIPE) {
			t.Errorf("Write() error = %v, want EPIPE", err)
		}
	})
	t.Run("a read of nothing returns", func(t *testing.T) {
		s, _ := newSocketPair(t)
		if n, err := s.Read(nil); n != 0 || err != nil {
			t.Errorf("Read(nil) = %d, %v, want 0, nil", n, err)
		}
	})
	t.Run("no allocation", func(t *testing.T) {
		s, peer := newSocketPair(t)
		b, p := make([]byte, 8), make([]byte, 8)
		n := testing.AllocsPerRun(100, func() {
			_, _ = peer.Write(p)
			if k, err := s.Read(b); k == 0 || err != nil {
				t.Fatal(err)
			}
			if _, err := s.Write(b); err != nil {
				t.Fatal(err)
			}
		})
		if n > 0 {
			t.Errorf("got %v allocations, want 0", n)
		}
	})
}
