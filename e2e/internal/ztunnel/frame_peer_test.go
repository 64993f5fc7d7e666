package ztunnel

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// tunnelStreamID is the ID of a connection's first stream, the only one that an
// event uses.
const tunnelStreamID = 1

// A framePeer is the waypoint's end of an HBONE connection, at the level of
// frames.
type framePeer struct {
	conn      net.Conn
	frames    chan string   // descriptions of the received frames
	reset     chan struct{} // closed when RST_STREAM arrives
	sentBytes int64

	writeMu sync.Mutex
	framer  *http2.Framer

	mu                       sync.Mutex
	streamWindow, connWindow int64 // includes the bytes that have been sent
}

func newFramePeer(t *testing.T, conn net.Conn, isServer bool) *framePeer {
	const defaultWindow = 1<<16 - 1
	p := &framePeer{
		conn:         conn,
		frames:       make(chan string, 100),
		reset:        make(chan struct{}),
		framer:       http2.NewFramer(conn, conn),
		streamWindow: defaultWindow,
		connWindow:   defaultWindow,
	}
	t.Cleanup(func() { _ = conn.Close() })
	p.framer.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	var err error
	if isServer {
		_, err = io.ReadFull(conn, make([]byte, len(http2.ClientPreface)))
	} else {
		_, err = io.WriteString(conn, http2.ClientPreface)
	}
	testutil.NoError(t, err)
	testutil.NoError(t, p.framer.WriteSettings())
	go p.readLoop()
	return p
}

func (p *framePeer) readLoop() {
	markReset := sync.OnceFunc(func() { close(p.reset) })
	sawGoAway := false
	for {
		frame, err := p.framer.ReadFrame()
		if err != nil {
			p.frames <- "the end of the connection"
			return
		}
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if size, ok := f.Value(http2.SettingInitialWindowSize); ok {
				p.addCredit(&p.streamWindow, int64(size)-(1<<16-1))
			}
			if !f.IsAck() {
				_ = p.write((*http2.Framer).WriteSettingsAck) // the next read fails too
			}
		case *http2.PingFrame:
			if !f.IsAck() {
				_ = p.write(func(w *http2.Framer) error { return w.WritePing(true, f.Data) })
			}
		case *http2.WindowUpdateFrame:
			if f.StreamID == 0 {
				p.addCredit(&p.connWindow, int64(f.Increment))
			} else {
				p.addCredit(&p.streamWindow, int64(f.Increment))
			}
		case *http2.MetaHeadersFrame:
			p.frames <- "HEADERS " + f.PseudoValue("method") + f.PseudoValue("status")
		case *http2.DataFrame:
			if len(f.Data()) > 0 {
				p.frames <- "DATA " + string(f.Data())
			}
		case *http2.RSTStreamFrame:
			p.frames <- "RST_STREAM " + f.ErrCode.String()
			markReset()
		case *http2.GoAwayFrame:
			if !sawGoAway { // the time of the second GOAWAY is not part of the contract
				p.frames <- fmt.Sprint("GOAWAY ", f.LastStreamID)
			}
			sawGoAway = true
		}
		if f, ok := frame.(interface{ StreamEnded() bool }); ok && f.StreamEnded() {
			p.frames <- "END_STREAM"
		}
	}
}

func (p *framePeer) addCredit(window *int64, n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*window += n
}

func (p *framePeer) write(f func(*http2.Framer) error) error {
	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	return f(p.framer)
}

func (p *framePeer) connect(authority string) error {
	return p.sendHeaders(":method", "CONNECT", ":authority", authority)
}

func (p *framePeer) sendHeaders(pairs ...string) error {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for i := 0; i < len(pairs); i += 2 {
		_ = encoder.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1]}) // writes to a buffer
	}
	return p.write(func(f *http2.Framer) error {
		return f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      tunnelStreamID,
			BlockFragment: block.Bytes(),
			EndHeaders:    true,
		})
	})
}

func (p *framePeer) sendData(data []byte, end bool) error {
	p.sentBytes += int64(len(data))
	return p.write(func(f *http2.Framer) error { return f.WriteData(tunnelStreamID, end, data) })
}

// sendUntilReset sends a byte at a time until the peer resets the stream.
func (p *framePeer) sendUntilReset() error {
	for deadline := time.Now().Add(stepTimeout); time.Now().Before(deadline); {
		if p.sendData([]byte{0}, false) != nil {
			return nil //nolint:nilerr // the connection has ended, which the next step receives
		}
		select {
		case <-p.reset:
			return nil
		case <-time.After(20 * time.Millisecond):
		}
	}
	return errors.New("the stream was not reset")
}

// sendUntilBlocked sends data until no more credit arrives. It counts ticks, so
// that it does not mistake a pause of the whole process for a stall.
func (p *framePeer) sendUntilBlocked() error {
	const (
		limit = 64 << 20 // several times the window and the socket buffers
		tick  = 10 * time.Millisecond
	)
	chunk := make([]byte, 16<<10)
	for waited := time.Duration(0); waited < quietPeriod; {
		if p.sentBytes > limit {
			return errors.New("flow control did not stop the waypoint")
		}
		p.mu.Lock()
		n := min(int64(len(chunk)), p.streamWindow-p.sentBytes, p.connWindow-p.sentBytes)
		p.mu.Unlock()
		if n <= 0 {
			time.Sleep(tick)
			waited += tick
			continue
		}
		waited = 0
		if err := p.sendData(chunk[:n], false); err != nil {
			return err
		}
	}
	return nil
}
