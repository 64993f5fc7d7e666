package h2

import (
	"bytes"
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// call does what a line with "!" says.
func (sc *scene) call(words []string) {
	id, err := strconv.ParseUint(words[0], 10, 32)
	if err != nil {
		if result := sc.onConn(words[0], append(words[1:], "0s")[0]); result != nil {
			sc.note(0, "= %v", result)
		}
		return
	}
	u := sc.user(uint32(id))
	switch verb := words[1]; {
	case u == nil, verb == "open":
	case verb == "return", verb == "panic", verb == "park", verb == "park-slowly", verb == "go-on":
		u.orders <- verb
	default:
		var returned atomic.Bool
		go func() {
			result := u.call(verb, words[2:])
			if returned.Store(true); result != "ok" || u.waited(verb) {
				sc.note(u.id, "= %d %s: %s", id, verb, result)
			}
		}()
		if synctest.Wait(); !returned.Load() {
			sc.note(u.id, "= %d %s waits", id, verb)
			u.waits(verb)
		}
	}
}

func (sc *scene) onConn(verb, arg string) (result any) {
	c := sc.c
	switch verb {
	case "wait":
		time.Sleep(sc.duration(arg))
	case "serve":
		go sc.serve()
	case "shutdown":
		c.Shutdown(sc.duration(arg))
	case "close":
		c.Close(map[string]error{"calm": connError(message.EnhanceYourCalm, "as asked")}[arg])
	case "ping":
		c.Ping()
	case "can-open":
		return c.CanOpen()
	case "opened":
		return c.Stats().Opened
	case "rtt":
		return fmt.Sprintf("shortest %v, now %v", c.RTT(), c.roundTrip(int64(time.Since(c.began))))
	case "park-idle":
		return c.ParkIdle()
	case "at-work":
		n, stalled := c.AtWork()
		return fmt.Sprintf("%d, %d stalled", n, stalled)
	case "give-up-one":
		return c.GiveUpOne()
	case "divide":
		sc.budget.Divide(int64(sc.number(arg)))
	case "others-queue":
		n := int64(sc.number(arg))
		sc.budget.queue(n - sc.others)
		sc.others = n
	case "next-number":
		c.mu.Lock()
		c.nextID = uint32(sc.number(arg))
		c.mu.Unlock()
	case "forget": // how streams have ended, as after hundreds of others
		c.mu.Lock()
		c.closedIDs = closedStreams{}
		c.mu.Unlock()
	case "refused-early":
		c.reader.earlyRefused = sc.number(arg)
	case "read-buffer":
		sc.wire.change(func(w *memoryWire) { result = w.room })
	case "pieces":
		sc.wire.change(func(w *memoryWire) { result, w.pieces = w.pieces, nil })
	default:
		sc.t.Fatal("unknown call ", verb)
	}
	return result
}

// user has a stream of our side. A call that succeeds at once, and has nothing to tell, leaves no line.
type user struct {
	slow          bool // in Park, until it is told to go on
	sc            *scene
	id            uint32
	s             *Stream
	orders        chan string // for a server's handler
	read, written atomic.Int64
	waiting       map[string]bool // calls; scene.mu guards it
}

func (sc *scene) newUser(id uint32, s *Stream) *user {
	u := &user{sc: sc, id: id, s: s, orders: make(chan string, 1), waiting: map[string]bool{}}
	sc.mu.Lock()
	sc.users[id] = u
	sc.mu.Unlock()
	u.watch()
	return u
}

// user returns who has a stream. A client opens one that it does not have yet.
func (sc *scene) user(id uint32) *user {
	sc.mu.Lock()
	u := sc.users[id]
	sc.mu.Unlock()
	if u != nil {
		return u
	}
	s, err := sc.c.Open()
	if err != nil {
		sc.note(id, "= %d open: %v", id, err)
		return nil
	}
	return sc.newUser(id, s)
}

func (u *user) waits(verb string) {
	u.sc.mu.Lock()
	defer u.sc.mu.Unlock()
	u.waiting[verb] = true
}

func (u *user) waited(verb string) bool {
	u.sc.mu.Lock()
	defer u.sc.mu.Unlock()
	defer delete(u.waiting, verb)
	return u.waiting[verb]
}

func (u *user) watch() {
	u.s.OnReset(func(e *message.ResetError) { u.sc.note(u.id, "= %d is told: %s", u.id, errorText(e)) })
}

func (sc *scene) handle(s *Stream) { sc.newUser(s.id, s).obey() }

// obey is a server's handler.
func (u *user) obey() {
	for order := range u.orders {
		switch order {
		case "return":
			return
		case "panic":
			panic("as asked")
		}
		u.slow = order == "park-slowly"
		if (tunnel{u.s}).AwaitOrPark(u) {
			u.sc.note(u.id, "= %d is parked", u.id)
			return
		}
		u.sc.note(u.id, "= %d is awake", u.id)
	}
}

func (u *user) Park() func() {
	if u.slow {
		<-u.orders
	}
	return func() {
		u.sc.note(u.id, "= %d is resumed", u.id)
		u.obey()
	}
}

// leave does what the owner of a stream has to do at last.
func (u *user) leave() {
	if close(u.orders); u.sc.c.client {
		u.s.Reset(message.Cancel)
	}
}

func (u *user) call(verb string, args []string) string {
	s, t := u.s, tunnel{u.s}
	n := func(i int) int { return u.sc.number(args[i]) }
	switch verb {
	case "head":
		return u.readHead()
	case "read":
		p := make([]byte, n(0))
		k, err := s.Read(p)
		return u.got(p[:k], err)
	case "read-block":
		b, err := s.ReadBlock(int64(n(0)))
		if b == nil {
			return "none, " + errorText(err)
		}
		defer b.Free()
		return u.got(b.Bytes(), err)
	case "await":
		return errorText(s.Await())
	case "await-for":
		return fmt.Sprint(t.AwaitFor(u.sc.duration(args[0])))
	case "buffered":
		k, complete := s.Buffered()
		return fmt.Sprintf("%d, complete %v, readable %v", k, complete, t.Readable())
	case "trailer":
		if f := s.Trailer(); f != nil {
			return strings.TrimSpace(fieldsText(f))
		}
		return "none"
	case "send":
		return errorText(s.WriteHead(u.headOf(args)))
	case "write":
		k, err := s.Write(u.next(n(0)))
		if k != n(0) {
			u.written.Add(int64(k - n(0)))
			return fmt.Sprintf("%d bytes, %s", k, errorText(err))
		}
		return errorText(err)
	case "write-block":
		return errorText(s.WriteBlock(u.block(n(0))))
	case "write-other-block":
		return errorText(s.WriteBlock(otherBlock{u, u.next(n(0))}))
	case "write-framed":
		return errorText(t.WriteFramed(u.next(n(0)), u.next(n(1)), nil, u.next(n(2))))
	case "write-framed-block":
		before, b := u.next(n(0)), u.block(n(1))
		return errorText(t.WriteFramed(before, b.Bytes(), b, u.next(n(2))))
	case "flush":
		return errorText(s.Flush())
	case "end":
		h, _ := u.headOf(append([]string{"200"}, args...))
		return errorText(s.CloseWrite(&h.Fields))
	case "close":
		return errorText(t.Close())
	case "reset":
		s.Reset(message.Cancel)
	case "stop-reading":
		return fmt.Sprint(s.StopReading())
	case "close-idle":
		t.CloseIdle(u.sc.duration(args[0]))
	case "grown":
		return fmt.Sprint(t.Grown())
	case "watch":
		u.watch()
	case "unwatch":
		s.OnReset(nil)
	default:
		u.sc.t.Error("unknown call ", verb)
	}
	return "ok"
}

func (u *user) readHead() string {
	h := message.Head{Method: "stale", Status: 999}
	end, err := u.s.ReadHead(&h)
	if err != nil && h.Status == 999 {
		if end {
			return "end, " + errorText(err)
		}
		return errorText(err)
	}
	text := strings.Join(strings.Fields(fmt.Sprintln(cmp.Or(h.Method, strconv.Itoa(h.Status)), h.Scheme, h.Authority, h.Path, h.Upgrade)), " ") + fieldsText(&h.Fields)
	if end {
		text += " end"
	}
	if err != nil {
		text += ", " + errorText(err)
	}
	return text
}

// headOf makes a head of a method or a status, "end", and fields.
func (u *user) headOf(words []string) (h *message.Head, end bool) {
	h = &message.Head{Method: words[0], Authority: "a", Path: "/"}
	if status, err := strconv.Atoi(words[0]); err == nil {
		h = &message.Head{Status: status}
	}
	outside := map[string]*string{":scheme": &h.Scheme, ":authority": &h.Authority, ":path": &h.Path, ":protocol": &h.Upgrade}
	for _, w := range words[1:] {
		name, value, _ := strings.Cut(w, "=")
		if count, ok := strings.CutPrefix(value, "x*"); ok {
			value = strings.Repeat("x", u.sc.number(count))
		}
		switch {
		case w == "end":
			end = true
		case outside[name] != nil:
			*outside[name] = value
		default:
			h.Fields.Append(name, value)
		}
	}
	return h, end
}

func (u *user) next(n int) []byte { return bodyBytes(int(u.written.Add(int64(n)))-n, n) }

// block is one as a connection receives it.
func (u *user) block(n int) message.Block {
	c := newChunk(largeChunk)
	c.w += copy(c.room(), u.next(n))
	return c
}

// otherBlock is not from a connection of this package.
type otherBlock struct {
	u *user
	p []byte
}

func (b otherBlock) Bytes() []byte { return b.p }

func (b otherBlock) Free() { b.u.sc.note(b.u.id, "= %d: the block is given back", b.u.id) }

func (u *user) got(p []byte, err error) string {
	if !bytes.Equal(p, bodyBytes(int(u.read.Add(int64(len(p))))-len(p), len(p))) {
		u.sc.t.Errorf("stream %d: other bytes were read than sent", u.id)
	}
	if err != nil && len(p) == 0 {
		return errorText(err)
	}
	return fmt.Sprintf("%d bytes", len(p))
}

func fieldsText(f *header.Fields) (text string) {
	for _, e := range f.All() {
		text += " " + e.Name + "=" + shorten(e.Value)
	}
	return text
}

func errorText(err error) string {
	if err == nil {
		return "ok"
	}
	text := shorten(strings.ReplaceAll(err.Error(), "h2: ", ""))
	if m := message.AsMalformed(err); m != nil {
		text = strings.Replace(text, "malformed message", fmt.Sprint("malformed ", m.Status), 1)
	}
	return text
}
