package exchange

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// TestDialogues plays testdata/dialogues/*.txt: what happens at which moment of a request, with client and endpoints in tunnels as in a mesh. A section begins
// with its configuration, as in [TestScenarios]. Then each line is one step:
//
//	client METHOD PATH [NAME:VALUE …] […]   a head; with "…" a body follows
//	endpoint STATUS [NAME:VALUE …] […]      likewise, of the endpoint that has got the last request; "copy" is that of cluster "m"
//	WHO sends TEXT                          a piece of the body; x*70000 is so many of one character
//	WHO ends [NAME:VALUE …]                 its end, with trailers
//	WHO writes TEXT                         bytes as they are; "|" ends a line
//	WHO resets [REFUSED_STREAM]             gives the request up
//	WHO closes, WHO breaks                  ends its side of the connection, or resets the connection
//	tunnels open|refused|DURATION           what becomes of tunnels to the endpoint from now on, or after how long they open
//	fails heads|bodies|flushes|ends         what cannot be written to a client on the HBONE port from now on
//	wait DURATION                           time passes
//	push [FILTER, …]                        a new chain with these filters; "push nothing" takes it away
//	push tls                                the endpoint is to be spoken to by TLS
//	recheck                                 in-flight requests are rechecked
//	drain                                   the proxy is about to end
//	park                                    connections that wait give their goroutines back
//
// The indented lines are what comes of a step, and are written by -update: what each party gets, and what a log has. Endpoints have the number of their
// connection. "shows record" adds all of the record, "shows watchers" who else is told;
// "shows no-endpoint" leaves out what a reset may overtake. The last line has the counters.
func TestDialogues(t *testing.T) { playAll(t, "testdata/dialogues/*.txt", playDialogue) }

func playDialogue(t *testing.T, section string) string {
	d := &dialogue{world: newWorld(t), began: time.Now(), over: make(chan struct{}), latest: map[string]*party{}, opened: map[string]int{}}
	var out strings.Builder
	for line := range strings.Lines(section) {
		word, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		if word == "" {
			continue
		}
		out.WriteString(line)
		if word == "#" || d.env == nil && d.configure(word, rest) {
			continue
		}
		if d.env == nil {
			d.open()
		}
		before := since(d.began)
		d.step(word, rest)
		synctest.Wait()
		out.WriteString(d.tell(before))
	}
	out.WriteString("  counted" + counted("", &d.env.Stats) + d.countedOf("c", "") + d.countedOf("m", "copy.") + d.watched() + "\n")
	d.close()
	if strings.HasSuffix(section, "\n\n") {
		out.WriteString("\n")
	}
	return out.String()
}

// dialogue is a world in which parties take turns.
type dialogue struct {
	*world
	env     *Env
	began   time.Time
	over    chan struct{}
	inForce atomic.Pointer[compiled.Chain]
	info    filter.Conn
	outer   *h2.Conn     // the proxy's side of the connection that has the client's tunnel
	down    message.Conn // the client's side of that tunnel
	client  *h2.Conn     // in it, of a client that speaks HTTP/2
	log     *party
	watcher *tap.Watcher

	// Under world.mu:
	parties  []*party
	latest   map[string]*party
	opened   map[string]int
	tunnels  string
	fails    string
	pipes    []net.Conn
	used     []*exchange
	admitted *Admission // of a tunnel
}

func (d *dialogue) Now() *compiled.Chain { return d.inForce.Load() }

func (d *dialogue) Current() (*compiled.Chain, recheck.Result) { return d.Now(), recheck.Result{} }

var quiet = slog.New(slog.DiscardHandler)

// throughTunnel gives an endpoint the hops of a pod in the mesh.
func throughTunnel(e *compiled.Endpoint) *compiled.Endpoint {
	e.Hops = []compiled.Hop{{Dial: "node"}, {Connect: &compiled.Connect{Authority: e.Address.String(), Told: true}}}
	return e
}

func (d *dialogue) pushClusters() {
	copies := &compiled.Cluster{Name: "m", Limits: d.cluster.Limits, Protocol: d.cluster.Protocol, Endpoints: []*compiled.Endpoint{
		throughTunnel(&compiled.Endpoint{Key: "m", Display: "m", Address: netip.MustParseAddrPort(copiesGoTo), Weight: 1}),
	}}
	d.env.Clusters.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": d.cluster, "m": copies}})
}

// open starts the proxy and connects the client.
func (d *dialogue) open() {
	d.compile()
	d.log = d.join("log", nil, nil)
	d.http.Logs, d.chain.Name = []filter.AccessLog{d}, "chain"
	d.inForce.Store(&d.chain)
	d.cluster.AltStatName, d.cluster.Service.Host = "short", "service"
	for _, e := range d.cluster.Endpoints {
		throughTunnel(e)
	}
	if d.budget == nil {
		d.budget = h2.NewBudget(1 << 30)
	}
	d.env = &Env{
		Clusters: cluster.NewManager(cluster.Options{Dialer: d, Logger: quiet, ClientTLS: func(*compiled.ClientTLS, identity.ConnectionOptions) (*tls.Config, error) {
			return nil, errors.New("no certificate")
		}}),
		Logger: quiet, Budget: d.budget, RequestID: func() string { return "new" }, Enter: d.enter,
		Peer: func(e *compiled.Endpoint, told *hbone.Told) *telemetry.Peer {
			if told != nil {
				return &telemetry.Peer{Name: told.Baggage}
			}
			return &telemetry.Peer{Name: "pod of " + e.Key}
		},
	}
	if d.crowded {
		d.env.Room = noRoom(&d.env.Stats.Active)
	}
	if slices.Contains(d.shows, "watchers") {
		d.watch()
	}
	d.pushClusters()
	d.info = filter.Conn{ID: 7, Local: netip.MustParseAddrPort("10.96.0.10:80"), Remote: netip.MustParseAddrPort("10.0.0.9:4321"), TLS: d.tls}
	if slices.Contains(d.shows, "record") {
		d.info.Opened, d.http.Wanted = time.Now().Add(-time.Second).UnixNano(), telemetry.WantPolicyTime
	}
	ours, theirs := d.pipe()
	d.outer = h2.NewServer(ours, h2.Options{Logger: quiet}, d.serve)
	d.client = h2.NewClient(theirs, h2.Options{})
	d.run(d.outer)
	d.run(d.client)
	if d.port {
		return
	}
	s, err := d.client.Open()
	if err == nil {
		d.down, err = hbone.Connect(context.Background(), s, "10.96.0.10:80", nil, false)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	if d.http2 {
		d.client = h2.NewClient(d.down, h2.Options{})
		d.run(d.client)
	} else {
		go d.join("client", d.down, nil).hearHTTP1()
	}
	synctest.Wait()
}

func (d *dialogue) run(c *h2.Conn) { go func() { _ = c.Serve() }() } // its streams learn how it ends

func (d *dialogue) pipe() (ours, theirs net.Conn) {
	ours, theirs = net.Pipe()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pipes = append(d.pipes, theirs)
	return ours, theirs
}

// serve is the proxy's side of a stream of the client's HBONE connection.
func (d *dialogue) serve(s *h2.Stream) {
	if d.port {
		d.env.ServeStream(deaf{s, d}, &d.info, d.Now(), d)
		return
	}
	if _, err := s.ReadHead(&message.Head{}); err != nil || s.WriteHead(&message.Head{Status: 200}, false) != nil || s.Flush() != nil {
		return
	}
	c := &Connection{Conn: s.Tunnel(), Info: &d.info, Chain: d, HTTP2: d.http2, H2: &h2.Options{Logger: quiet}, Prefix: make([]byte, 3)}
	if _, err := io.ReadFull(c.Conn, c.Prefix); err != nil { // as who finds out the protocol does
		return
	}
	if err := d.env.ServeConn(c); errors.Is(err, ErrParked) {
		d.log.note("the connection is parked", false)
	}
}

// enter is an internal listener. That called "echo" has a service, which says what it hears.
func (d *dialogue) enter(x *filter.Exchange, a *Admission, to *compiled.Dispatch) Inside {
	if to.Name != "echo" {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.admitted = a; x.Conn == &d.info || x.Conn.ID != d.info.ID || a.Conn != &d.info {
		d.t.Error("a CONNECT needs its own copy of the connection, and its admission the connection itself")
	}
	return echo{}
}

type echo struct{}

func (echo) Serve(t message.Conn) {
	_, _ = io.Copy(t, t) // the client sees what is missing
	_ = t.Close()
}

func (d *dialogue) join(name string, tunnel message.Conn, s *h2.Stream) *party {
	p := &party{name: name, began: d.began, tunnel: tunnel, stream: s}
	who, _, _ := strings.Cut(name, " ")
	d.mu.Lock()
	defer d.mu.Unlock()
	d.parties, d.latest[who] = append(d.parties, p), p
	return p
}

// DialContext connects to the node that all endpoints are on.
func (d *dialogue) DialContext(context.Context, string, string) (net.Conn, error) {
	ours, theirs := d.pipe()
	d.run(h2.NewServer(theirs, h2.Options{Logger: quiet}, d.accept))
	return ours, nil
}

// accept is an endpoint's side of a tunnel.
func (d *dialogue) accept(s *h2.Stream) {
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return
	}
	who := map[string]string{"10.0.0.1:80": "endpoint", copiesGoTo: "copy", "10.0.0.3:80": "spare"}[h.Authority]
	d.mu.Lock()
	how := d.tunnels
	d.mu.Unlock()
	h = message.Head{Status: 200, Fields: fieldsOf([]string{"baggage:told"})}
	if delay, err := time.ParseDuration(how); err == nil && who == "endpoint" {
		time.Sleep(delay)
	} else if how == "refused" && who == "endpoint" {
		h.Status = 503
	}
	if s.WriteHead(&h, h.Status != 200) != nil || s.Flush() != nil || h.Status != 200 || s.Await() != nil {
		return
	}
	if n, _ := s.Buffered(); n == 0 { // no request has come in it
		return
	}
	d.mu.Lock()
	d.opened[who]++
	name := fmt.Sprint(who, " ", d.opened[who])
	d.mu.Unlock()
	if tunnel := s.Tunnel(); d.env.Clusters.Get("m").Config().Protocol == compiled.UpstreamHTTP2 {
		_ = h2.NewServer(tunnel, h2.Options{Logger: quiet}, func(s *h2.Stream) {
			d.join(name, tunnel, s).hearHTTP2()
			<-d.over
		}).Serve()
	} else {
		d.join(name, tunnel, nil).hearHTTP1()
		<-d.over
	}
}

func (d *dialogue) step(word, rest string) {
	switch word {
	case "wait":
		time.Sleep(duration(rest))
	case "tunnels":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.tunnels = rest
	case "fails":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.fails = rest
	case "push":
		d.push(rest)
	case "recheck":
		go d.recheck()
	case "drain":
		d.env.Draining.Store(true)
	case "park":
		d.outer.ParkIdle() // the first look only marks them
		d.outer.ParkIdle()
	default:
		d.speak(word, rest)
	}
}

func (d *dialogue) speak(who, line string) {
	begins := who == "client" && d.http2 && line[0] >= 'A' && line[0] <= 'Z'
	if begins {
		s, err := d.client.Open()
		if err != nil {
			d.log.note("the client's connection takes no more requests", false)
			return
		}
		d.join(who, d.down, s)
	}
	d.mu.Lock()
	p := d.latest[who]
	d.mu.Unlock()
	if p == nil {
		d.log.note("there is no "+who, false)
		return
	}
	go func() {
		if p.say(line); begins {
			p.hearHTTP2()
		}
	}()
}

func (d *dialogue) push(what string) {
	switch what {
	case "nothing":
		d.inForce.Store(nil)
	case "tcp":
		d.inForce.Store(&compiled.Chain{TCP: &compiled.TCP{}})
	case "tls":
		c, e := *d.cluster, *d.cluster.Endpoints[0]
		e.Hops = append(slices.Clone(e.Hops), compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
		c.Endpoints, d.cluster = []*compiled.Endpoint{&e}, &c
		d.pushClusters()
	default:
		next := *d.http
		next.Filters, next.Plan = nil, nil
		for name := range strings.SplitSeq(what, ", ") {
			if name != "" {
				addFilter(&next, name)
			}
		}
		d.inForce.Store(&compiled.Chain{Name: "new", HTTP: &next})
	}
}

func (d *dialogue) recheck() {
	d.env.Recheck()
	d.mu.Lock()
	a := d.admitted
	d.mu.Unlock()
	if a == nil {
		return
	}
	if r := a.Recheck(d.Now().HTTP); r.Action == recheck.Deny {
		d.log.note("the tunnel is denied: "+r.Denial.Details, false)
	}
}

// tell returns what has come of a step: first at the endpoints, then at the client, then in the log.
func (d *dialogue) tell(before time.Duration) (out string) {
	d.mu.Lock()
	all := slices.Clone(d.parties)
	d.mu.Unlock()
	order := func(p *party) int { return strings.Index("en sp co cl lo", p.name[:2]) }
	slices.SortStableFunc(all, func(a, b *party) int { return order(a) - order(b) })
	for _, p := range all {
		for _, e := range p.tell() {
			if slices.Contains(d.shows, "no-endpoint") && strings.HasPrefix(p.name, "endpoint") {
				continue
			}
			if out += "  "; e.at != before {
				out += fmt.Sprint("at ", e.at, " ")
			}
			out += p.name + ": " + e.text + "\n"
		}
	}
	return out
}

// close ends all connections, and wants nothing to be left of their requests.
func (d *dialogue) close() {
	d.mu.Lock()
	pipes := d.pipes
	d.mu.Unlock()
	for _, p := range pipes {
		_ = p.Close()
	}
	close(d.over)
	c, copied := d.env.Clusters.Get("c"), d.env.Clusters.Get("m")
	d.env.Clusters.Close()
	time.Sleep(time.Hour) // for whoever still waits, and for timers that come late
	synctest.Wait()
	wantIdle(d.t, &d.env.Stats)
	wantIdle(d.t, &c.Stats)
	wantIdle(d.t, &copied.Stats)
	if n := d.budget.Held(); n != 0 {
		d.t.Errorf("%d bytes are still counted when all is over", n)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.used {
		wantClean(d.t, e)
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
