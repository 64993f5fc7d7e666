package ztunnel

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

const (
	// stepTimeout ends a step that waits for something that does not happen.
	stepTimeout = 30 * time.Second
	// quietPeriod is how long "receive nothing" watches. It exceeds the second
	// after which package h2 resets a closed tunnel.
	quietPeriod = 1500 * time.Millisecond
)

// An event is one row of the contract.
type event struct {
	name  string
	sides []string
	steps []string
}

func readContract(t *testing.T) []event {
	var events []event
	for _, s := range golden.Read(t, "testdata/contract.txt").Sections {
		sides, name, _ := strings.Cut(s.Name, ": ")
		steps := strings.Split(strings.TrimSpace(s.Text), "\n")
		events = append(events, event{name: name, sides: strings.Fields(sides), steps: steps})
	}
	return events
}

// TestContract plays the waypoint against each stand-in for ztunnel, and against
// a real ztunnel if [BinaryEnvVar] names one.
func TestContract(t *testing.T) {
	for _, impl := range implementations() {
		for _, e := range readContract(t) {
			if !slices.Contains(e.sides, impl.side) {
				continue
			}
			t.Run(impl.name+"/"+impl.side+"/"+e.name, func(t *testing.T) {
				t.Parallel()
				r := &contractRun{t: t, isClient: impl.side != "server", pod: impl.start(t)}
				r.open(e.steps[0] == "refuse")
				for _, step := range e.steps {
					if err := r.do(step); err != nil {
						t.Fatalf("%s: %v", step, err)
					}
				}
			})
		}
	}
}

// A contractRun is one event on one implementation.
type contractRun struct {
	t        *testing.T
	isClient bool
	pod      *pod
	waypoint *framePeer
	// connected receives the result of pod.app.
	connected chan error
	app       net.Conn
}

// open opens the tunnel. If refuse is true, it only sends or causes the CONNECT
// request.
func (r *contractRun) open(refuse bool) {
	r.connected = make(chan error, 1)
	if r.isClient || !refuse {
		go func() {
			var err error
			r.app, err = r.pod.app()
			r.connected <- err
		}()
	}
	conn, err := r.pod.hbone()
	testutil.NoError(r.t, err)
	r.waypoint = newFramePeer(r.t, conn, r.isClient)
	var steps []string
	switch {
	case r.isClient && refuse:
		return
	case refuse:
		testutil.NoError(r.t, r.waypoint.connect(r.pod.closedPort))
		return
	case r.isClient:
		steps = []string{"receive HEADERS CONNECT", "send HEADERS 200"}
	default:
		testutil.NoError(r.t, r.waypoint.connect(r.pod.openPort))
		steps = []string{"receive HEADERS 200"}
	}
	for _, step := range steps {
		testutil.NoError(r.t, r.do(step))
	}
	testutil.NoError(r.t, <-r.connected)
	r.t.Cleanup(func() { _ = r.app.Close() })
	testutil.NoError(r.t, r.app.SetDeadline(time.Now().Add(2*stepTimeout)))
}

func (r *contractRun) do(step string) error {
	verb, rest, _ := strings.Cut(step, " ")
	switch {
	case step == "refuse":
	case step == "pod exits":
		r.pod.exit()
	case step == "ztunnel drains":
		r.pod.drain()
	case step == "waypoint disconnects":
		return r.waypoint.conn.Close()
	case verb == "app":
		return r.doApp(rest)
	case verb == "send":
		return r.send(rest)
	case verb == "receive":
		return r.receive(rest)
	default:
		return errUnknownStep
	}
	return nil
}

var errUnknownStep = errors.New("unknown step")

func (r *contractRun) doApp(action string) error {
	verb, text, _ := strings.Cut(action, " ")
	switch {
	case action == "closes":
		return r.app.Close()
	case action == "resets":
		if tunnel, hasNoSocket := r.app.(interface{ Abort() }); hasNoSocket {
			tunnel.Abort()
			return nil
		}
		return errors.Join(r.app.(*net.TCPConn).SetLinger(0), r.app.Close())
	case action == "reads a reset":
		_, err := r.app.Read(make([]byte, 1))
		_, isStreamReset := errors.AsType[*hbonepeer.ResetError](err)
		if isStreamReset || errors.Is(err, syscall.ECONNRESET) {
			return nil
		}
		return fmt.Errorf("got %v", err) //nolint:errorlint // err may be nil
	case action == "half-closes":
		return r.app.(interface{ CloseWrite() error }).CloseWrite()
	case action == "cannot connect":
		// A real ztunnel has accepted the connection before it sends CONNECT.
		if <-r.connected != nil {
			return nil
		}
		defer func() { _ = r.app.Close() }()
		return r.doApp("reads the end")
	case action == "reads the end":
		n, err := r.app.Read(make([]byte, 1))
		if n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
			return errors.New("the connection is still open")
		}
		return nil
	case action == "reads all that was sent":
		_, err := io.CopyN(io.Discard, r.app, r.waypoint.sentBytes)
		return err
	case verb == "reads":
		got := make([]byte, len(text))
		if _, err := io.ReadFull(r.app, got); err != nil || string(got) == text {
			return err
		}
		return errors.New("got " + strconv.Quote(string(got)))
	case verb == "writes":
		_, err := io.WriteString(r.app, text)
		return err
	}
	return errUnknownStep
}

func (r *contractRun) send(frame string) error {
	w := r.waypoint
	kind, argument, _ := strings.Cut(frame, " ")
	switch {
	case frame == "until reset":
		return w.sendUntilReset()
	case frame == "until blocked":
		return w.sendUntilBlocked()
	case frame == "END_STREAM":
		return w.sendData(nil, true)
	case frame == "GOAWAY":
		return w.write(func(f *http2.Framer) error { return f.WriteGoAway(1<<31-1, http2.ErrCodeNo, nil) })
	case kind == "DATA":
		return w.sendData([]byte(argument), false)
	case kind == "HEADERS":
		return w.sendHeaders(":status", argument)
	case kind == "RST_STREAM":
		for code := range http2.ErrCodeHTTP11Required {
			if code.String() == argument {
				return w.write(func(f *http2.Framer) error { return f.WriteRSTStream(tunnelStreamID, code) })
			}
		}
	}
	return errUnknownStep
}

func (r *contractRun) receive(want string) error {
	want, optional, _ := strings.Cut(want, ", perhaps after ")
	timeout := stepTimeout
	switch {
	case want == "nothing":
		timeout = quietPeriod
	case want == "reset" && r.isClient:
		want = "RST_STREAM CANCEL"
	case want == "reset":
		want = "RST_STREAM NO_ERROR"
	}
	got := "nothing"
	select {
	case got = <-r.waypoint.frames:
	case <-time.After(timeout):
	}
	if got == optional {
		return r.receive(want)
	}
	if !slices.Contains(strings.Split(want, " or "), got) {
		return errors.New("got " + got)
	}
	return nil
}
