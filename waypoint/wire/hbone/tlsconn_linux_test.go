package hbone

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// TestNonBlockingReadLosesNoData verifies that ReadNonBlocking does not block,
// and loses no data for the next Read.
func TestNonBlockingReadLosesNoData(t *testing.T) {
	server, client := newTLSPair(t)
	buf := make([]byte, 100)
	if n, err := client.ReadNonBlocking(buf); n != 0 || !errors.Is(err, h2.ErrWouldBlock) {
		t.Fatalf("ReadNonBlocking() = %v, %v, want 0, ErrWouldBlock", n, err)
	}
	if _, err := server.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	got := 0
	for end := time.Now().Add(testutil.WaitLimit); got < 5 && time.Now().Before(end); {
		n, err := client.ReadNonBlocking(buf[got:])
		if err != nil && !errors.Is(err, h2.ErrWouldBlock) {
			t.Fatal(err)
		}
		got += n
	}
	if string(buf[:got]) != "hello" {
		t.Fatalf(`read %q, want "hello"`, buf[:got])
	}
	if _, err := server.WriteBuffers([][]byte{[]byte("wor"), nil, []byte("ld")}); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(client, buf[:5]); err != nil || string(buf[:5]) != "world" {
		t.Fatalf(`ReadFull() = %q, %v, want "world", nil`, buf[:5], err)
	}
	_ = server.Close()
	for end := time.Now().Add(testutil.WaitLimit); ; {
		_, err := client.ReadNonBlocking(buf)
		if errors.Is(err, io.EOF) {
			break
		}
		if !errors.Is(err, h2.ErrWouldBlock) || time.Now().After(end) {
			t.Fatal(err)
		}
	}
}
