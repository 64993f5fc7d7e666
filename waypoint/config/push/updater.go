// Package push validates, compiles and activates the configuration that istiod
// sends.
//
//   - updater.go compiles each update and passes the result to
//     [Options.ActivateConfig].
//   - nack.go reports unapplied configuration to istiod and to the problem
//     list.
//   - empty.go delays a push that removes every listener or every cluster.
//
// Only the first Config waits until it is complete, because the pod is not
// ready before then. Later Configs take effect immediately. A filter chain that
// waits for a resource keeps its previous version, and so does a plugin whose
// next version is loading or invalid (see package config). A request for a
// cluster that has no endpoints yet waits for them (see package cluster).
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
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// Options holds the dependencies of an [Updater].
type Options struct {
	CompilerOptions config.Options
	Secrets         *identity.SecretStore
	ActiveConfig    *atomic.Pointer[compiled.Config]
	// ApplyWorkloads handles workload discovery (WDS) updates.
	ApplyWorkloads func(*xdsclient.Update) []xdsclient.Rejection
	// ActivateConfig makes p the active Config. clusters names the clusters
	// that may differ from the previous Config. The returned error identifies a
	// port that could not be bound.
	ActivateConfig  func(p *compiled.Config, clusters iter.Seq[string]) error
	MemoryReclaimer *memory.Releaser
	ProblemNotifier problems.Notifier // signaled when [Updater.Problems] may have changed
	Log             *slog.Logger
}

// An Updater turns xDS updates from istiod into the active Config.
//
// The xDS client calls [Updater.Apply], which validates, stores and compiles
// each update, so that the response to istiod can report unsupported
// configuration. [Updater.Run] runs in a separate goroutine. It compiles when
// endpoints or secrets arrive, and activates the result.
type Updater struct {
	Options
	XDS *xdsclient.Client // must be set before Run

	// CompileCount is the number of compilations. Like the next two fields, it
	// is read by the admin endpoints and metrics.
	CompileCount       atomic.Uint64
	LastCompileNanos   atomic.Int64 // duration of the last compilation
	ActivatedUnixNanos atomic.Int64 // Unix nanoseconds; 0 before the first

	compiler          *config.Compiler
	resourceValidator *config.Validator // used only by Apply
	updateNotifier    problems.Notifier // wakes Run when an update arrives

	mu             sync.Mutex
	resources      config.Resources
	pendingChanges config.Changes // since the last compilation
	latestConfig   *compiled.Config
	// recompiledClusters holds the clusters touched by compilations that Run
	// has not seen yet.
	recompiledClusters map[string]bool
	forceCompile       atomic.Bool // set when a secret changes or a wait times out

	// unsupportedConfigReport holds the faults of the active Config, as of the
	// last activeConfigReport call while that Config was the newest.
	unsupportedConfigReport *config.Report

	// changedClusters holds the clusters that may differ from the active Config
	// or have been removed. Only Run uses it.
	changedClusters    map[string]bool
	emptyConfigDelayer emptyConfigDelayer
	receivedBytes      atomic.Int64 // since the last activation
	bindErr            atomic.Pointer[error]
}

// secretRetentionDelay is how long a secret is kept after the configuration
// stops referring to it, for the benefit of requests that started earlier.
const secretRetentionDelay = 5 * time.Second

// New returns an Updater that has no configuration yet.
func New(o Options) *Updater {
	return &Updater{
		Options:                 o,
		unsupportedConfigReport: &config.Report{},
		compiler:                config.New(o.CompilerOptions),
		resourceValidator:       config.NewResourceValidator(),
		pendingChanges:          config.Changes{},
		updateNotifier:          problems.NewNotifier(),
		recompiledClusters:      map[string]bool{},
		changedClusters:         map[string]bool{},
		emptyConfigDelayer:      emptyConfigDelayer{log: o.Log, delay: emptyConfigDelay},
	}
}

// Apply implements [xdsclient.Handler]. It validates and stores the resources
// in up, and returns a rejection for each validation error.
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
		accepted, invalid := u.resourceValidator.ValidateUpdate(up.TypeURL, r.Name,
			config.Resource{Serialized: r.Value, Fields: r.Fields},
			u.getLastAcceptedResource(up.TypeURL, r.Name))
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
		u.pendingChanges[up.TypeURL] = append(slices.AppendSeq(u.pendingChanges[up.TypeURL], maps.Keys(good)),
			up.Removed...)
	}
	// Endpoints arrive in many responses, so Run compiles them in batches.
	if up.TypeURL != xdsclient.TypeEndpoint {
		u.compile()
	}
	u.mu.Unlock()
	u.updateNotifier.Notify()
	return rejected
}

// getLastAcceptedResource returns the last accepted version of the named
// resource, or the zero Resource if there is none.
func (u *Updater) getLastAcceptedResource(typeURL, name string) config.Resource {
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
	u.updateNotifier.Notify()
	return rejected
}

// MayCall reports whether the configuration of any filter may name the cluster.
func (u *Updater) MayCall(cluster string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	r := &u.resources
	return r.Listeners.Mentions(cluster) || r.Extensions.Mentions(cluster) || r.Routes.Mentions(cluster)
}

// ScheduleRecompile schedules a recompilation because something that a filter
// was waiting for, such as a Wasm module, has changed. It may be called from
// any goroutine.
func (u *Updater) ScheduleRecompile() {
	u.mu.Lock()
	u.pendingChanges[xdsclient.TypeExtensionConfig] = append(u.pendingChanges[xdsclient.TypeExtensionConfig], "")
	u.mu.Unlock()
	u.updateNotifier.Notify()
}

// Run compiles and activates configuration changes until ctx is canceled.
func (u *Updater) Run(ctx context.Context) error {
	// Readiness and warming clusters may depend on a secret.
	cancel := u.Secrets.Subscribe(func(string) {
		u.forceCompile.Store(true)
		u.updateNotifier.Notify()
	})
	defer cancel()
	var emptyDelayOver, waitOver <-chan time.Time
	for {
		// The last round may have changed the list of problems.
		u.ProblemNotifier.Notify()
		select {
		case <-ctx.Done():
			return nil
		case <-u.updateNotifier:
		case <-emptyDelayOver:
		case <-waitOver:
			u.forceCompile.Store(true)
		}
		config := u.compilePendingXDSChanges()
		waitOver = u.nextWarmingDeadlineChan()
		wait := u.emptyConfigDelayer.computeRemainingDelay(u.ActiveConfig.Load(), config, u.XDS.Status().Streams)
		if wait > 0 {
			emptyDelayOver = time.After(wait)
			continue
		}
		if u.ActivatedUnixNanos.Load() != 0 || u.isInitialConfigComplete(config) {
			u.activateConfig(config)
		}
		// A plugin loads in the background, and can fail after its ACK.
		u.XDS.ReviseReply(xdsclient.TypeExtensionConfig)
	}
}

// compilePendingXDSChanges compiles any pending xDS changes and returns the
// newest Config. It records the names of the recompiled clusters, so that they
// are updated when that Config is activated.
func (u *Updater) compilePendingXDSChanges() *compiled.Config {
	u.mu.Lock()
	defer u.mu.Unlock()
	config := u.compile()
	maps.Copy(u.changedClusters, u.recompiledClusters)
	u.recompiledClusters = map[string]bool{}
	return config
}

// Settled reports whether the active Config reflects every update that Apply has
// accepted.
func (u *Updater) Settled() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.pendingChanges.Len() == 0 && u.latestConfig == u.ActiveConfig.Load()
}

// nextWarmingDeadlineChan returns a channel that fires at the next deadline of
// a warming cluster or filter chain, which is one that is waiting for an xDS
// resource. It returns nil if nothing is warming.
func (u *Updater) nextWarmingDeadlineChan() <-chan time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()
	if next := u.compiler.NextWarmingDeadline(); !next.IsZero() {
		return time.After(time.Until(next))
	}
	return nil
}

// compile compiles the pending changes, updates the xDS subscriptions and
// returns the newest Config. The caller must hold u.mu. Compiling one endpoint
// change takes milliseconds, so holding the lock does not noticeably delay the
// response to the next push.
func (u *Updater) compile() *compiled.Config {
	changes := u.pendingChanges
	if !u.forceCompile.Swap(false) && changes.Len() == 0 && u.latestConfig != nil {
		return u.latestConfig
	}
	u.pendingChanges = config.Changes{}
	began := time.Now()
	p := u.compiler.CompileIncrementally(u.resources, changes)
	u.CompileCount.Add(1)
	u.LastCompileNanos.Store(int64(time.Since(began)))
	u.latestConfig = p
	for _, name := range u.compiler.RecompiledClusterNames() {
		u.recompiledClusters[name] = true
	}
	if len(changes[config.TypeEndpoint]) < changes.Len() { // endpoints refer to no other resources
		u.updateSubscriptions()
	}
	return p
}

// updateSubscriptions subscribes to the endpoints, extension configs, routes
// and secrets that the compiled configuration refers to. The caller must hold
// u.mu.
func (u *Updater) updateSubscriptions() {
	added, removed := u.compiler.EDSChanges()
	// If the cluster returns, it must wait for a new assignment.
	for _, name := range removed {
		delete(u.resources.Endpoints, name)
	}
	u.XDS.Unsubscribe(xdsclient.TypeEndpoint, removed...)
	u.XDS.Subscribe(xdsclient.TypeEndpoint, added...)
	u.setSubscription(xdsclient.TypeExtensionConfig, u.compiler.ECDSNames())
	u.setSubscription(xdsclient.TypeRoute, u.compiler.RDSNames())
	var ads []string
	for _, sec := range u.compiler.SecretNames() {
		u.Secrets.MarkSecretRequired(sec.Name)
		if sec.ServedByIstiod {
			ads = append(ads, sec.Name)
		}
	}
	u.XDS.SetNames(xdsclient.TypeSecret, ads...)
}

// setSubscription sets the names of the xDS resources of type typeURL that the
// proxy subscribes to. The names must be sorted.
//
// It also deletes the stored resources of that type with any other name. istiod
// no longer sends updates or removals for those, so an outdated copy could take
// effect if its name were used again.
func (u *Updater) setSubscription(typeURL string, names []string) {
	u.XDS.SetNames(typeURL, names...)
	maps.DeleteFunc(u.resources.ByType(typeURL, false), func(name string, _ config.Resource) bool {
		_, subscribed := slices.BinarySearch(names, name)
		return !subscribed
	})
}

// isInitialConfigComplete reports whether config is complete enough to become
// the proxy's first active configuration. Like Envoy, the proxy waits
// indefinitely for its first listeners, clusters and endpoints.
func (u *Updater) isInitialConfigComplete(config *compiled.Config) bool {
	hasClusters := len(config.Clusters) > 0 || u.XDS.Stats(xdsclient.TypeCluster).Accepted > 0
	if len(config.Listeners) == 0 || !hasClusters || len(config.WarmingChains) > 0 {
		return false
	}
	for _, c := range config.Clusters {
		if !c.Warm {
			return false
		}
	}
	return true
}

func (u *Updater) activateConfig(config *compiled.Config) {
	err := u.ActivateConfig(config, maps.Keys(u.changedClusters))
	u.changedClusters = map[string]bool{}
	u.bindErr.Store(&err)
	// Readiness depends on this, so set it only after the ports are open.
	u.ActivatedUnixNanos.Store(time.Now().UnixNano())
	u.MemoryReclaimer.OnXDSConfigApplied(time.Duration(u.LastCompileNanos.Load()), u.receivedBytes.Swap(0))
	time.AfterFunc(secretRetentionDelay, u.pruneSecrets)
}

// pruneSecrets removes the secrets that the active configuration does not refer
// to.
func (u *Updater) pruneSecrets() {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.latestConfig != u.ActiveConfig.Load() {
		return // the next activation prunes again
	}
	var names []string
	for _, sec := range u.compiler.SecretNames() {
		names = append(names, sec.Name)
	}
	u.Secrets.RetainXDSSecrets(names)
}

// BindError returns the error for a port of the active configuration that could
// not be bound, or nil if all ports are open.
func (u *Updater) BindError() error {
	if e := u.bindErr.Load(); e != nil {
		return *e
	}
	return nil
}

// ConfigReport returns the unsupported-configuration report for the most
// recently compiled configuration.
func (u *Updater) ConfigReport() *config.Report {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.compiler.Report()
}
