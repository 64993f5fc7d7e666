// Package push puts into force what istiod sends.
//
//	push.go        checks and compiles it, waits until it is warm, and hands the Program over ([Options.TakeForce])
//	answer.go      tells istiod, and everybody else, what of it is not in force
//	withdrawal.go  holds back a push that takes every listener or cluster away
//
// Only the first Program waits until it is complete, because the pod is not ready
// before then. Later Programs take effect immediately. A filter chain that waits
// for a resource keeps its previous version (see package config), and a request
// for a cluster that has no endpoints yet waits for them (see package cluster).
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package push

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// Options are what an Updater needs of the rest of the process.
type Options struct {
	Compiler config.Options
	Secrets  *identity.Store
	Active   *atomic.Pointer[compiled.Config]
	// Workloads takes what istiod says of workloads.
	ApplyWorkloads func(*xdsclient.Update) []xdsclient.Rejection
	// TakeForce puts a Program in force, of which the named clusters may differ from those before. The error says which port could not be opened.
	Activate        func(p *compiled.Config, clusters iter.Seq[string]) error
	GC              *memory.Reclaimer
	ProblemNotifier problems.Notifier // rung when [Updater.Problems] may have more to say
	Log             *slog.Logger
}

// Updater turns what istiod sends into the Program in force.
//
//	Apply (xDS client)   validates each resource, keeps it and compiles, so that the answer says what cannot be honoured
//	Run (own goroutine)  compiles when endpoints or secrets have come, and swaps when all is warm
type Updater struct {
	Options
	XDS *xdsclient.Client // set before Run

	// Figures for admin and metrics.
	CompileCount     atomic.Uint64
	LastCompileNanos atomic.Int64 // of the last one, nanoseconds
	LastActivated    atomic.Int64 // unix nanoseconds of the last swap; 0: there was none

	compiler *config.Compiler
	checker  *config.Checker   // Apply's
	wakeup   problems.Notifier // wakes Run: something came

	mu                 sync.Mutex
	resources          config.Resources
	changes            config.Changes // since the last compile
	latest             *compiled.Config
	recompiledClusters map[string]bool // clusters that were touched by the compilations that Run has not seen yet
	forceCompile       atomic.Bool     // a secret has come or gone

	activeReport *config.Report // the faults of the Program in force, from when somebody has asked last while it was the newest

	pendingClusters map[string]bool // Run's: clusters that may differ from those of the Program in force, or be gone
	emptyGuard      emptyConfigGuard
	receivedBytes   atomic.Int64 // bytes since the last swap
	bindErr         atomic.Pointer[error]
}

// retainAfter is how long secrets are kept that the configuration does not name any more, for requests which began before.
const secretRetentionDelay = 5 * time.Second

// New returns an Updater without a configuration.
func New(o Options) *Updater {
	return &Updater{
		Options: o, activeReport: &config.Report{}, compiler: config.New(o.Compiler), checker: config.NewChecker(),
		changes: config.Changes{}, wakeup: problems.NewNotifier(),
		recompiledClusters: map[string]bool{}, pendingClusters: map[string]bool{},
		emptyGuard: emptyConfigGuard{log: o.Log, delay: emptyConfigDelay},
	}
}

// Apply implements xdsclient.Handler.
func (u *Updater) Apply(up *xdsclient.Update) []xdsclient.Rejection {
	switch up.TypeURL {
	case xdsclient.TypeWorkload:
		return u.ApplyWorkloads(up)
	case xdsclient.TypeSecret:
		return u.applySecrets(up)
	}
	var rejected []xdsclient.Rejection
	good := config.ResourceSet{}
	for _, r := range up.Changed {
		u.receivedBytes.Add(int64(r.Len()))
		accepted, invalid := u.checker.Accept(up.TypeURL, r.Name, config.Resource{Raw: r.Value, RawFields: r.Fields},
			u.acceptedResource(up.TypeURL, r.Name))
		for _, p := range invalid {
			rejected = append(rejected, r.Reject(p.Field, p.Reason))
		}
		if len(invalid) == 0 {
			good[r.Name] = accepted
		}
	}
	u.mu.Lock()
	if set := u.resources.ByType(up.TypeURL, true); set != nil {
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
	u.wakeup.Notify()
	return rejected
}

// accepted returns the resource of that name that was accepted, if there is one.
func (u *Updater) acceptedResource(typeURL, name string) config.Resource {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.resources.ByType(typeURL, false)[name]
}

func (u *Updater) applySecrets(up *xdsclient.Update) []xdsclient.Rejection {
	var rejected []xdsclient.Rejection
	for _, r := range up.Changed {
		m, err := r.Message()
		if err == nil {
			if sec, ok := m.(*tlsv3.Secret); ok {
				err = u.Secrets.SetXDSSecret(r.Name, r.Version, sec)
			} else {
				err = fmt.Errorf("expected a Secret, got %T", m)
			}
		}
		if err != nil {
			rejected = append(rejected, r.Reject("", err.Error()))
		}
	}
	for _, name := range up.Removed {
		u.Secrets.MarkXDSSecretRemoved(name)
	}
	u.wakeup.Notify()
	return rejected
}

// FiltersChanged has those filters compiled again that have waited for something. It may be called from any goroutine.
func (u *Updater) FiltersChanged() {
	u.mu.Lock()
	u.changes[xdsclient.TypeExtensionConfig] = append(u.changes[xdsclient.TypeExtensionConfig], "")
	u.mu.Unlock()
	u.wakeup.Notify()
}

// Run compiles and swaps until ctx ends.
func (u *Updater) Run(ctx context.Context) error {
	cancel := u.Secrets.Subscribe(func(string) { u.forceCompile.Store(true); u.wakeup.Notify() }) // readiness and cold clusters may depend on it
	defer cancel()
	var emptyDelayOver, waitOver <-chan time.Time
	for {
		u.ProblemNotifier.Notify() // The last round may have changed the list of problems.
		select {
		case <-ctx.Done():
			return nil
		case <-u.wakeup:
		case <-emptyDelayOver:
		case <-waitOver:
			u.forceCompile.Store(true)
		}
		p := u.compileLatest()
		waitOver = u.nextTimeout()
		if wait := u.emptyGuard.remainingDelay(u.Active.Load(), p, u.XDS.Status().Streams); wait > 0 {
			emptyDelayOver = time.After(wait)
			continue
		}
		if u.LastActivated.Load() != 0 || u.isComplete(p) {
			u.activateConfig(p)
		}
	}
}

// next returns the newest Program, and notes which clusters may differ from those in force.
func (u *Updater) compileLatest() *compiled.Config {
	u.mu.Lock()
	defer u.mu.Unlock()
	p := u.compile()
	maps.Copy(u.pendingClusters, u.recompiledClusters)
	u.recompiledClusters = map[string]bool{}
	return p
}

// nextTimeout returns a channel that fires when a cluster or a chain stops
// waiting for a resource. It returns nil if nothing is waiting.
func (u *Updater) nextTimeout() <-chan time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	if next := u.compiler.NextDeadline(); !next.IsZero() {
		return time.After(time.Until(next))
	}
	return nil
}

// compile compiles what has changed, and asks istiod for what it names. The caller holds the lock: a push of one endpoint takes
// milliseconds, and the answer to the next one is not late for it.
func (u *Updater) compile() *compiled.Config {
	changes := u.changes
	if !u.forceCompile.Swap(false) && changes.Len() == 0 && u.latest != nil {
		return u.latest
	}
	u.changes = config.Changes{}
	began := time.Now()
	p := u.compiler.CompileChanged(u.resources, changes)
	u.CompileCount.Add(1)
	u.LastCompileNanos.Store(int64(time.Since(began)))
	u.latest = p
	for _, name := range u.compiler.TouchedClusters() {
		u.recompiledClusters[name] = true
	}
	if len(changes[config.TypeEndpoint]) < changes.Len() { // endpoints name nothing
		u.updateSubscriptions()
	}
	return p
}

// subscribe asks istiod for what the compiled configuration names.
func (u *Updater) updateSubscriptions() {
	added, removed := u.compiler.EDSChanges()
	for _, name := range removed { // if it comes again, it has to wait for endpoints of its own
		delete(u.resources.Endpoints, name)
	}
	u.XDS.Unsubscribe(xdsclient.TypeEndpoint, removed...)
	u.XDS.Subscribe(xdsclient.TypeEndpoint, added...)
	u.setSubscription(xdsclient.TypeExtensionConfig, u.compiler.ECDSNames())
	u.setSubscription(xdsclient.TypeRoute, u.compiler.RDSNames())
	var ads []string
	for _, sec := range u.compiler.SecretNames() {
		u.Secrets.Require(sec.Name)
		if sec.ADS {
			ads = append(ads, sec.Name)
		}
	}
	u.XDS.SetNames(xdsclient.TypeSecret, ads...)
}

// setNames subscribes to the sorted names and forgets all other resources of the
// type. istiod does not report that such a resource was deleted, so a stale copy
// would take effect if its name were used again.
func (u *Updater) setSubscription(typeURL string, names []string) {
	u.XDS.SetNames(typeURL, names...)
	maps.DeleteFunc(u.resources.ByType(typeURL, false), func(name string, _ config.Resource) bool {
		_, subscribed := slices.BinarySearch(names, name)
		return !subscribed
	})
}

// isComplete reports whether p can be the first Program. Like Envoy, the proxy
// waits indefinitely for its first listeners, clusters and endpoints.
func (u *Updater) isComplete(p *compiled.Config) bool {
	hasClusters := len(p.Clusters) > 0 || u.XDS.Stats(xdsclient.TypeCluster).Accepted > 0
	if len(p.Listeners) == 0 || !hasClusters || len(p.WarmingChains) > 0 {
		return false
	}
	for _, c := range p.Clusters {
		if !c.Warm {
			return false
		}
	}
	return true
}

func (u *Updater) activateConfig(p *compiled.Config) {
	err := u.Activate(p, maps.Keys(u.pendingClusters))
	u.pendingClusters = map[string]bool{}
	u.bindErr.Store(&err)
	u.LastActivated.Store(time.Now().UnixNano()) // only now: readiness asks for it, and the ports have to be open by then
	u.GC.RecordConfigLoad(time.Duration(u.LastCompileNanos.Load()), u.receivedBytes.Swap(0))
	time.AfterFunc(secretRetentionDelay, u.pruneSecrets)
}

// retainSecrets forgets the secrets that the configuration in force does not name.
func (u *Updater) pruneSecrets() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latest != u.Active.Load() {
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
