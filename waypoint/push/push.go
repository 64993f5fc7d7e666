// Package push puts into force what istiod sends.
//
//	push.go        checks and compiles it, waits until it is warm, and hands the Program over ([Options.TakeForce])
//	answer.go      tells istiod, and everybody else, what of it is not in force
//	withdrawal.go  holds back a push that takes every listener or cluster away
//
// Make before break: a new Program waits until the clusters that are new in it have their endpoints (EDS), so that a route never
// leads to a cluster that merely has not heard of its endpoints yet; and until its chains have the filters and routes that come by
// themselves (ECDS, RDS), without which they would refuse.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package push

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/waypoint/program"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// Options are what an Updater needs of the rest of the process.
type Options struct {
	Compiler config.Options
	Secrets  *identity.Store
	InForce  *atomic.Pointer[program.Program]
	// Workloads takes what istiod says of workloads.
	Workloads func(*xdsclient.Update) []xdsclient.Rejection
	// TakeForce puts a Program in force, of which the named clusters may differ from those before. The error says which port could not be opened.
	TakeForce func(p *program.Program, clusters iter.Seq[string]) error
	GC        *memory.GC
	Bell      problems.Bell // rung when [Updater.Problems] may have more to say
	Log       *slog.Logger
}

// Updater turns what istiod sends into the Program in force.
//
//	Apply (xDS client)   validates each resource, keeps it and compiles, so that the answer says what cannot be honoured
//	Run (own goroutine)  compiles when endpoints or secrets have come, and swaps when all is warm
type Updater struct {
	Options
	XDS *xdsclient.Client // set before Run

	// Figures for admin and metrics.
	Compiles    atomic.Uint64
	CompileTime atomic.Int64 // of the last one, nanoseconds
	Swapped     atomic.Int64 // unix nanoseconds of the last swap; 0: there was none

	compiler *config.Compiler
	checker  *config.Checker // Apply's
	changed  problems.Bell   // wakes Run: something came

	mu      sync.Mutex
	res     config.Resources
	changes config.Changes // since the last compile
	latest  *program.Program
	fresh   map[string]bool // clusters that were touched by the compilations that Run has not seen yet
	recheck atomic.Bool     // a secret has come or gone

	inForce *config.Report // the faults of the Program in force, from when somebody has asked last while it was the newest

	touched  map[string]bool // Run's: clusters that may differ from those of the Program in force, or be gone
	empty    withdrawal
	received atomic.Int64 // bytes since the last swap
	bindErr  atomic.Pointer[error]
}

// warmTimeout is how long a Program waits for the endpoints of its new clusters once there is one in force. istiod pushes EDS
// right after CDS, so a healthy one needs milliseconds; a policy change must not wait for a broken one for long. The first
// Program waits for ever, like Envoy (initial_fetch_timeout 0): there is nothing to serve meanwhile.
const warmTimeout = 5 * time.Second

// slowTimeout is how long a Program waits for the module of a plugin that is new. The configuration from before serves meanwhile, or the pods from before do; then
// the plugin's services refuse until it is there. A large module takes ten seconds to fetch and compile. Envoy waits for ever; but a pod that is not ready within 30
// seconds is restarted (startupProbe of istiod's template), and one registry that does not answer must not hold up all services.
const slowTimeout = 20 * time.Second

// retainAfter is how long secrets are kept that the configuration does not name any more, for requests which began before.
const retainAfter = 5 * time.Second

// New returns an Updater without a configuration.
func New(o Options) *Updater {
	return &Updater{
		Options: o, inForce: &config.Report{}, compiler: config.New(o.Compiler), checker: config.NewChecker(), changes: config.Changes{}, changed: problems.NewBell(),
		fresh: map[string]bool{}, touched: map[string]bool{}, empty: withdrawal{log: o.Log, wait: withdrawalWait},
	}
}

// Apply implements xdsclient.Handler.
func (u *Updater) Apply(up *xdsclient.Update) []xdsclient.Rejection {
	switch up.TypeURL {
	case xdsclient.TypeWorkload:
		return u.Workloads(up)
	case xdsclient.TypeSecret:
		return u.applySecrets(up)
	}
	var rejected []xdsclient.Rejection
	good := config.Set{}
	for _, r := range up.Changed {
		u.received.Add(int64(r.Len()))
		accepted, invalid := u.checker.Accept(up.TypeURL, r.Name, config.Resource{Raw: r.Value, Fields: r.Fields}, u.accepted(up.TypeURL, r.Name))
		for _, p := range invalid {
			rejected = append(rejected, r.Reject(p.Field, p.Reason))
		}
		if len(invalid) == 0 {
			good[r.Name] = accepted
		}
	}
	u.mu.Lock()
	if set := u.res.Of(up.TypeURL, true); set != nil {
		maps.Copy(set, good)
		for _, name := range up.Removed {
			delete(set, name)
		}
		u.changes[up.TypeURL] = append(slices.AppendSeq(u.changes[up.TypeURL], maps.Keys(good)), up.Removed...)
	}
	if up.TypeURL != xdsclient.TypeEndpoint { // endpoints come in many answers, and are compiled together
		u.compile()
	}
	u.mu.Unlock()
	u.changed.Ring()
	return rejected
}

// accepted returns the resource of that name that was accepted, if there is one.
func (u *Updater) accepted(typeURL, name string) config.Resource {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.res.Of(typeURL, false)[name]
}

func (u *Updater) applySecrets(up *xdsclient.Update) []xdsclient.Rejection {
	var rejected []xdsclient.Rejection
	for _, r := range up.Changed {
		m, err := r.Message()
		if err == nil {
			if sec, ok := m.(*tlsv3.Secret); ok {
				err = u.Secrets.SetXDS(r.Name, r.Version, sec)
			} else {
				err = fmt.Errorf("is a %T and not a Secret", m)
			}
		}
		if err != nil {
			rejected = append(rejected, r.Reject("", err.Error()))
		}
	}
	for _, name := range up.Removed {
		u.Secrets.RemoveXDS(name)
	}
	u.changed.Ring()
	return rejected
}

// FiltersChanged has those filters compiled again that have waited for something. It may be called from any goroutine.
func (u *Updater) FiltersChanged() {
	u.mu.Lock()
	u.changes[xdsclient.TypeExtensionConfig] = append(u.changes[xdsclient.TypeExtensionConfig], "")
	u.mu.Unlock()
	u.changed.Ring()
}

// Run compiles and swaps until ctx ends.
func (u *Updater) Run(ctx context.Context) error {
	cancel := u.Secrets.Subscribe(func(string) { u.recheck.Store(true); u.changed.Ring() }) // readiness and cold clusters may depend on it
	defer cancel()
	var timer, held, secretless <-chan time.Time
	var coldSince time.Time // zero: no Program waits
	late := givenUp{clusters: map[string]bool{}, awaits: map[program.Await]bool{}}
	for {
		u.Bell.Ring() // of what the last round has done
		select {
		case <-ctx.Done():
			return nil
		case <-u.changed:
		case <-held:
		case <-secretless: // a cluster has waited for its secret for long enough
			u.recheck.Store(true)
		case <-timer:
			timer = nil
			u.giveUp(u.next(), late, time.Since(coldSince))
		}
		p := u.next()
		secretless = u.secretless()
		if wait := u.empty.hold(u.InForce.Load(), p, u.XDS.Status().Streams); wait > 0 {
			held = time.After(wait)
			continue
		}
		if u.cold(p, late) {
			if timer == nil && (u.Swapped.Load() != 0 || len(p.Awaits) > 0) {
				coldSince = cmp.Or(coldSince, time.Now())
				timer = time.After(warmTimeout)
			}
			continue
		}
		timer, coldSince = nil, time.Time{}
		maps.DeleteFunc(late.awaits, func(a program.Await, _ bool) bool { return !slices.Contains(p.Awaits, a) }) // it is waited for when it is new again
		u.swap(p)
	}
}

// givenUp are clusters that stayed cold too long, and what did not come: they hold up nothing any more.
type givenUp struct {
	clusters map[string]bool
	awaits   map[program.Await]bool
}

// giveUp stops waiting for what has had its time.
func (u *Updater) giveUp(p *program.Program, late givenUp, waited time.Duration) {
	for _, a := range p.Awaits {
		if !late.awaits[a] && (!a.Slow || waited >= slowTimeout) {
			u.Log.Warn("a part of the configuration does not come; going on without", "name", a.Name)
			late.awaits[a] = true
		}
	}
	for name, c := range p.Clusters {
		if !c.Warm && !late.clusters[name] && u.Swapped.Load() != 0 {
			u.Log.Warn("cluster has no endpoints yet; going on without", "cluster", name)
			late.clusters[name] = true
		}
	}
}

// next returns the newest Program, and notes which clusters may differ from those in force.
func (u *Updater) next() *program.Program {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := u.compile()
	maps.Copy(u.touched, u.fresh)
	u.fresh = map[string]bool{}
	return p
}

// secretless tells when a cluster comes into force without its secret; nil: none does.
func (u *Updater) secretless() <-chan time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	if next := u.compiler.Waits(); !next.IsZero() {
		return time.After(time.Until(next))
	}
	return nil
}

// compile compiles what has changed, and asks istiod for what it names. The caller holds the lock: a push of one endpoint takes
// milliseconds, and the answer to the next one is not late for it.
func (u *Updater) compile() *program.Program {
	changes := u.changes
	if !u.recheck.Swap(false) && changes.Len() == 0 && u.latest != nil {
		return u.latest
	}
	u.changes = config.Changes{}
	began := time.Now()
	p := u.compiler.CompileChanged(u.res, changes)
	u.Compiles.Add(1)
	u.CompileTime.Store(int64(time.Since(began)))
	u.latest = p
	for _, name := range u.compiler.Touched() {
		u.fresh[name] = true
	}
	if len(changes[config.TypeEndpoint]) < changes.Len() { // endpoints name nothing
		u.subscribe()
	}
	return p
}

// subscribe asks istiod for what the compiled configuration names.
func (u *Updater) subscribe() {
	added, gone := u.compiler.EDSChanges()
	for _, name := range gone { // if it comes again, it has to wait for endpoints of its own
		delete(u.res.Endpoints, name)
	}
	u.XDS.Unsubscribe(xdsclient.TypeEndpoint, gone...)
	u.XDS.Subscribe(xdsclient.TypeEndpoint, added...)
	u.XDS.SetNames(xdsclient.TypeExtensionConfig, u.compiler.ECDSNames()...)
	u.XDS.SetNames(xdsclient.TypeRoute, u.compiler.RDSNames()...)
	var ads []string
	for _, sec := range u.compiler.SecretNames() {
		u.Secrets.Require(sec.Name)
		if sec.ADS {
			ads = append(ads, sec.Name)
		}
	}
	u.XDS.SetNames(xdsclient.TypeSecret, ads...)
}

// cold tells whether a Program must wait: for the first listeners, for endpoints of clusters that are new, or for what its chains await.
func (u *Updater) cold(p *program.Program, late givenUp) bool {
	if u.Swapped.Load() == 0 && (len(p.Listeners) == 0 || len(p.Clusters) == 0 && u.XDS.Stats(xdsclient.TypeCluster).Accepted == 0) {
		return true
	}
	if slices.ContainsFunc(p.Awaits, func(a program.Await) bool { return !late.awaits[a] }) {
		return true
	}
	for name := range u.touched {
		if c := p.Clusters[name]; c != nil && !c.Warm && !late.clusters[name] {
			if old := u.InForce.Load().Clusters[name]; old == nil || old.Warm {
				return true
			}
		}
	}
	return false
}

func (u *Updater) swap(p *program.Program) {
	err := u.TakeForce(p, maps.Keys(u.touched))
	u.touched = map[string]bool{}
	u.bindErr.Store(&err)
	u.Swapped.Store(time.Now().UnixNano()) // only now: readiness asks for it, and the ports have to be open by then
	u.GC.Loaded(time.Duration(u.CompileTime.Load()), u.received.Swap(0))
	time.AfterFunc(retainAfter, u.retainSecrets)
}

// retainSecrets forgets the secrets that the configuration in force does not name.
func (u *Updater) retainSecrets() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latest != u.InForce.Load() {
		return // the next one is about to take force, and this will be asked again
	}
	var names []string
	for _, sec := range u.compiler.SecretNames() {
		names = append(names, sec.Name)
	}
	u.Secrets.Retain(names)
}

// BindError says which port of the configuration in force could not be opened; nil: all are open.
func (u *Updater) BindError() error {
	if e := u.bindErr.Load(); e != nil {
		return *e
	}
	return nil
}

// Report is the census of the newest configuration.
func (u *Updater) Report() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.compiler.Report()
}
