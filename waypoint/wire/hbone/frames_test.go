package hbone

import (
	"bytes"
	"io"
	"math"
	"slices"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestFramedWriteSendsOneDataFrame verifies that body data and the HTTP/1.1
// chunk framing around it are sent in a single HTTP/2 DATA frame if the peer's
// maximum frame size allows it. Otherwise they must still arrive intact.
func TestFramedWriteSendsOneDataFrame(t *testing.T) {
	data := bytes.Repeat([]byte("x"), 16<<10)
	for _, longest := range []uint32{1 << 20, 16 << 10} {
		server, client := newTLSPair(t)
		long := make(chan int, 1)
		conn := h2.NewServer(server, h2.Options{}, func(s *h2.Stream) {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				return
			}
			var b message.Block
			for b == nil || len(b.Bytes()) < 8<<10 { // the first blocks are small
				if b != nil {
					b.Free()
				}
				var err error
				if b, err = s.ReadBlock(math.MaxInt64); err != nil || b == nil {
					t.Errorf("ReadBlock() = %v, want a block", err)
					return
				}
			}
			long <- len(b.Bytes())
			_ = s.WriteHead(&message.Head{Status: 200}, false)
			err := s.AsTunnelConn().(message.FramedBodyWriter).WriteFramed([]byte("4000\r\n"), b.Bytes(), b,
				[]byte("\r\n"))
			if err != nil {
				t.Error(err)
			}
			_ = s.CloseWrite(nil)
		})
		go func() { _ = conn.Serve() }()
		t.Cleanup(func() { conn.Close(nil) })

		var head bytes.Buffer
		e := hpack.NewEncoder(&head)
		for _, f := range [][2]string{{":method", "CONNECT"}, {":authority", "a:1"}} {
			_ = e.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
		}
		_, _ = io.WriteString(client, http2.ClientPreface)
		f := http2.NewFramer(client, client)
		f.SetMaxReadFrameSize(1 << 20)
		_ = f.WriteSettings(http2.Setting{ID: http2.SettingMaxFrameSize, Val: longest},
			http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 20})
		_ = f.WriteWindowUpdate(0, 1<<20)
		_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: head.Bytes(), EndHeaders: true})
		for range 3 {
			_ = f.WriteData(1, false, data)
		}

		var sizes []int
		var got []byte
		for ended := false; !ended; {
			frame, err := f.ReadFrame()
			if err != nil {
				t.Fatal(err)
			}
			if d, ok := frame.(*http2.DataFrame); ok {
				if len(d.Data()) > 0 {
					sizes = append(sizes, len(d.Data()))
				}
				got = append(got, d.Data()...)
				ended = d.StreamEnded()
			}
		}
		body := data[:<-long]
		all := len(body) + 8
		frames := []int{all}
		if all > int(longest) {
			frames = []int{int(longest), all - int(longest)}
		}
		want := slices.Concat([]byte("4000\r\n"), body, []byte("\r\n"))
		if !bytes.Equal(got, want) || !slices.Equal(sizes, frames) {
			t.Errorf("frames of %d bytes, want %d; %d bytes in all", sizes, frames, len(got))
		}
	}
}
