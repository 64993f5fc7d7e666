package tcpproxy

import (
	"context"
	"crypto/tls"
	"net"
	"net/netip"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// verdict is a policy that makes the same decision for every connection.
func verdict(name string, allowed bool) *fixedPolicy {
	return &fixedPolicy{telemetry.Verdict{Policy: name, Allowed: allowed}}
}

// The record of a session that is denied names the policy that has done so, and the service that it was for.
func TestRecordOfADenial(t *testing.T) {
	for _, later := range []bool{false, true} {
		inMesh(t, func(m *mesh) {
			m.filters(verdict("old", later))
			m.begin()
			m.filters(verdict("new", false))
			m.session.Recheck()
			m.want(reset, map[bool]string{false: nobody, true: reset}[later], "after 0s - denied")
			want := map[bool]string{false: "old", true: "new"}[later]
			if r := m.records[0]; r.Authz.Policy != want || r.ResponseCodeDetails != want || r.UpstreamCluster != "c" {
				m.t.Errorf("%+v", r)
			}
		})
	}
}

// A filter sees a session once, however many pushes follow.
func TestFiltersRunOnce(t *testing.T) {
	inMesh(t, func(m *mesh) {
		calls := 0
		m.tcp.Wanted = telemetry.WantReasons
		counter := new(gate(func(c *filter.Conn) *filter.Denial {
			if calls++; c.Begun || c.Wanted != telemetry.WantReasons {
				m.t.Errorf("the filter sees %+v", c)
			}
			return nil
		}))
		m.filters(counter, verdict("old", true))
		m.begin()
		m.filters(counter, verdict("new", true))
		m.session.Recheck()
		time.Sleep(time.Minute)
		_, _ = m.client.CloseWrite(), m.server.CloseWrite()
		m.want("<end>", "<end>", "after 1m0s -")
		if m.session.Recheck(); calls != 1 {
			m.t.Errorf("the filter ran %d times, want 1", calls)
		}
	})
}

// A denial may hold its client for a while, so that it does not come back at once.
func TestDenialWithADelay(t *testing.T) {
	inMesh(t, func(m *mesh) {
		m.filters(gate(func(*filter.Conn) *filter.Denial { return &filter.Denial{Details: "limited", Delay: time.Second} }))
		m.begin()
		m.want("", nobody, "")
		time.Sleep(time.Second)
		m.want(reset, nobody, "after 1s - limited")
	})
}

// What a push forbids while a service is asked about the session does not begin.
func TestPushWhileAQuestionIsAsked(t *testing.T) {
	inMesh(t, func(m *mesh) {
		m.filters(gate(func(c *filter.Conn) *filter.Denial {
			c.Questions = append(c.Questions, filter.Question{Key: "service", Ask: func(context.Context) *filter.Denial { time.Sleep(time.Second); return nil }})
			return nil
		}))
		m.begin()
		m.session.Recheck()
		m.want("", nobody, "")
		m.filters(verdict("new", false))
		time.Sleep(time.Second)
		m.want(reset, nobody, "after 1s - denied")
	})
}

// helloFor is what a TLS client says first.
func helloFor(name string) string {
	ours, theirs := net.Pipe()
	defer func() { _ = theirs.Close() }()
	go func() { _ = tls.Client(ours, &tls.Config{ServerName: name}).Handshake() }()
	b := make([]byte, 16<<10)
	n, _ := theirs.Read(b)
	return string(b[:n])
}

// The hello is looked at on its way. A policy about its name that has come meanwhile is asked before the server hears of it.
func TestHelloOnItsWay(t *testing.T) {
	good, bad := helloFor("good.example"), helloFor("bad.example")
	for name, c := range map[string]struct {
		within     time.Duration
		reads      bool
		says       string
		pause      time.Duration // after its first bytes
		log, named string        // "": the server gets it
	}{
		"logs want the name":       {says: bad, named: "bad.example"},
		"policy allows it":         {reads: true, says: good, named: "good.example"},
		"policy denies it":         {reads: true, says: bad, named: "bad.example", log: "after 1m0s - denied"},
		"it is no TLS":             {reads: true, says: "GET / HTTP/1.1\r\n\r\n"},
		"it takes its time":        {reads: true, within: 5 * time.Second, says: good, pause: 4 * time.Second, named: "good.example"},
		"… as long as it likes":    {reads: true, says: good, pause: time.Hour, named: "good.example"},
		"… or too long":            {reads: true, within: 5 * time.Second, says: good, pause: 6 * time.Second, log: "after 1m5s - tls_hello_unreadable, bad_request " + unreadableHello.Why},
		"… which logs put up with": {within: 5 * time.Second, says: good, pause: 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inMesh(t, func(m *mesh) {
				m.hello = &c.within
				m.begin()
				m.server.say("first")
				m.filters(gate(func(c *filter.Conn) *filter.Denial {
					if c.RequestedServerName != "good.example" {
						return &filter.Denial{Details: "denied"}
					}
					return nil
				})).ReadsServerName = c.reads
				time.Sleep(time.Minute)
				m.client.say(c.says[:10])
				time.Sleep(c.pause)
				m.client.say(c.says[10:])
				if c.log != "" {
					m.want("first"+reset, reset, c.log)
				} else {
					m.want("first", c.says, "")
					m.client.Reset(message.Cancel)
				}
				if synctest.Wait(); m.records[0].RequestedServerName != c.named || c.log == "" && m.records[0].BytesReceived != uint64(len(c.says)) {
					m.t.Errorf("the record has %q, and %d bytes", m.records[0].RequestedServerName, m.records[0].BytesReceived)
				}
			})
		})
	}
}

// A client that is denied has a second to say whom it wanted, if a log wants to know.
func TestNameOfWhoIsDenied(t *testing.T) {
	hello := helloFor("db.example")
	denied := func(logs bool, do func(m *mesh)) {
		inMesh(t, func(m *mesh) {
			if m.hello = new(time.Duration); !logs {
				m.tcp.Logs = nil
			}
			m.filters(verdict("none", false))
			m.begin()
			do(m)
		})
	}
	denied(true, func(m *mesh) {
		time.Sleep(time.Second / 2)
		m.client.say(hello)
		if m.want(reset, nobody, "after 500ms - denied"); m.records[0].RequestedServerName != "db.example" {
			m.t.Errorf("the record has %q", m.records[0].RequestedServerName)
		}
	})
	denied(true, func(m *mesh) {
		time.Sleep(time.Minute)
		m.want(reset, nobody, "after 1s - denied")
	})
	denied(false, func(m *mesh) { m.want(reset, nobody, "") })
}

// A session for which there is no memory is refused, unless policy has done that already.
func TestNoMemoryForASession(t *testing.T) {
	for allowed, log := range map[bool]string{true: "after 0s OM overload, overload", false: "after 0s - denied"} {
		inMesh(t, func(m *mesh) {
			m.env.Room = noRoom(&m.env.Stats.Active)
			m.filters(verdict("all", allowed))
			m.begin()
			m.want(reset, nobody, log)
		})
	}
}

// noRoom is a kind of work for which there is no memory, as long as no time passes.
func noRoom(under *atomic.Int64) *memory.Kind {
	limit := debug.SetMemoryLimit(-1) // a monitor sets that of the process
	defer debug.SetMemoryLimit(limit)
	m := memory.NewMonitor(memory.Options{Limit: 64 << 10})
	var other atomic.Int64
	first := m.Kind(1, &other)
	first.Enter(other.Add(1), netip.AddrPort{}) // has garbage looked for, so that the next one does not
	return m.Kind(1, under)
}
