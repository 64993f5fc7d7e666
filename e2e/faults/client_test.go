package faults

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func init() {
	parties["client"] = party{places: map[string]try{
		"TLS handshake":            reaches(connecting),
		"connection":               reaches(answering),
		"request headers":          sends("GET / HTTP/1.1\r\nHost: neighbour\r\nX: ", "y\r\n\r\n", "y\x00\r\n\r\n"),
		"request body":             sends("POST / HTTP/1.1\r\nHost: neighbour\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n", "0\r\n\r\n", "zz\r\n"),
		"reading a large response": reads,
	}}
}

// reaches makes trouble between a node and the waypoint: as soon as it connects, or with its second request.
func reaches(when moment) try {
	return func(t *testing.T, s *surroundings, fault string) outcome {
		t.Helper()
		r := s.relayLocal(toAddress(s.address))
		r.client = true
		defer r.close()
		clients := s.client("client", r.addr)
		defer clients.Close()
		if when == answering {
			testutil.NoError(t, works(clients, "neighbour"))
		}
		testutil.NoError(t, r.begin(fault, when))
		o := ask(clients, "neighbour", "/", 4*patience)
		testutil.NoError(t, r.over())
		clients.Reset()
		testutil.NoError(t, works(clients, "neighbour"))
		return o
	}
}

// sends begins a request. The rest does not come, or something else does.
func sends(begin, rest, wrong string) try {
	return func(t *testing.T, s *surroundings, fault string) outcome {
		t.Helper()
		c, err := s.clients.Connect(t.Context(), vip("neighbour"))
		testutil.NoError(t, err)
		defer func() { _ = c.Close() }() // it has gone then
		_, err = io.WriteString(c, begin)
		testutil.NoError(t, err)
		time.Sleep(100 * time.Millisecond) // so that it is on its way
		switch fault {
		case reset:
			c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
			return outcome{gets: untold}
		case end:
			testutil.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())
		case slow:
			for i := range rest {
				_, err = io.WriteString(c, rest[i:i+1])
				testutil.NoError(t, err)
				time.Sleep(50 * time.Millisecond)
			}
		case garbage:
			_, err = io.WriteString(c, wrong)
			testutil.NoError(t, err)
		}
		return hear(c, 3*time.Second)
	}
}

// hear waits for an answer in a tunnel.
func hear(c net.Conn, patience time.Duration) outcome {
	began, got := time.Now(), make(chan string, 1)
	go func() { got <- answer(http.ReadResponse(bufio.NewReader(c), nil)) }() //nolint:bodyclose // answer does
	select {
	case gets := <-got:
		return outcome{gets, time.Since(began)}
	case <-time.After(patience):
		return outcome{nothing, time.Since(began)}
	}
}

// reads asks for a long answer, and has trouble with reading it. One that is not read is longer than all buffers on the way.
func reads(t *testing.T, s *surroundings, fault string) outcome {
	t.Helper()
	c, err := s.clients.Connect(t.Context(), vip("neighbour"))
	testutil.NoError(t, err)
	defer func() { _ = c.Close() }() // it has gone then
	path := "/huge"
	if fault != silence {
		path = "/long"
	}
	_, err = io.WriteString(c, "GET "+path+" HTTP/1.1\r\nHost: neighbour\r\n\r\n")
	testutil.NoError(t, err)
	switch fault {
	case reset:
		c.(interface{ Reset(http2.ErrCode) }).Reset(http2.ErrCodeCancel)
		return outcome{gets: untold}
	case end:
		testutil.NoError(t, c.(interface{ CloseWrite() error }).CloseWrite())
	case silence:
		time.Sleep(2 * time.Second)
	case slow:
		b := bufio.NewReaderSize(slowly{c}, 1<<20)
		began := time.Now()
		gets := answer(http.ReadResponse(b, nil)) //nolint:bodyclose // answer does
		return outcome{gets, time.Since(began)}
	}
	return hear(c, 3*patience)
}

// slowly reads a hundred kilobytes a second.
type slowly struct{ net.Conn }

func (s slowly) Read(b []byte) (int, error) {
	time.Sleep(10 * time.Millisecond)
	return s.Conn.Read(b[:min(len(b), 1<<10)])
}
