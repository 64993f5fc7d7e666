package wasm

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tetratelabs/wazero"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// plugin is a module with its configuration, and the instances that run it. Envoy has one for each worker thread; here there is one, and another is added when all
// are busy, up to as many as there are processors.
type plugin struct {
	host               *host
	module             *module
	name, rootID, vmID string
	config, vmConfig   []byte
	environment        map[string]string
	log                *slog.Logger

	instances          atomic.Pointer[[]*instance]
	mu                 sync.Mutex // held while instances are added or taken away
	growing            atomic.Bool
	closed             chan struct{} // closed when the plugin is not used any more
	startErr           error         // why the last instance failed to start, at failedAt; guarded by mu
	failedAt           time.Time
	allowStopIteration bool          // allow_on_headers_stop_iteration
	lastErrorLog       atomic.Int64  // when the last mistake was, in seconds
	lastCallToken      atomic.Uint32 // of calls
	callsInFlight      atomic.Int32  // calls
	nextInstance       atomic.Uint32 // spreads those who wait over the instances
}

// newPlugin starts the first instance, which shows whether the plugin takes its configuration.
func newPlugin(h *host, m *module, name string, c *wasmv3.PluginConfig) (*plugin, error) {
	p := &plugin{
		host: h, module: m, name: name, rootID: c.GetRootId(), vmID: c.GetVmConfig().GetVmId(),
		closed: make(chan struct{}), log: h.Log.With("plugin", name),
	}
	p.allowStopIteration = c.GetAllowOnHeadersStopIteration().GetValue()
	var err error
	if p.config, err = configBytes(c.GetConfiguration()); err != nil {
		return nil, err
	}
	if p.vmConfig, err = configBytes(c.GetVmConfig().GetConfiguration()); err != nil {
		return nil, err
	}
	p.environment = map[string]string{}
	for key, value := range c.GetVmConfig().GetEnvironmentVariables().GetKeyValues() {
		if !strings.HasPrefix(key, agentEnvPrefix) {
			p.environment[key] = value
		}
	}
	p.instances.Store(&[]*instance{})
	return p, p.addInstance()
}

// configuration is what a plugin reads: text and bytes as they are, a struct as JSON, the bytes of any other message.
func configBytes(a *anypb.Any) ([]byte, error) {
	if a == nil {
		return nil, nil
	}
	m, err := a.UnmarshalNew()
	if err != nil {
		return a.GetValue(), nil //nolint:nilerr // a type that only the plugin knows
	}
	switch m := m.(type) {
	case *wrapperspb.StringValue:
		return []byte(m.GetValue()), nil
	case *wrapperspb.BytesValue:
		return m.GetValue(), nil
	case *structpb.Struct:
		return protojson.Marshal(m)
	}
	return a.GetValue(), nil
}

func (p *plugin) moduleConfig() wazero.ModuleConfig {
	c := wazero.NewModuleConfig().WithName("").WithStartFunctions().WithSysWalltime().WithSysNanotime().
		WithStdout(&logWriter{p.log, slog.LevelInfo}).WithStderr(&logWriter{p.log, slog.LevelError})
	for key, value := range p.environment {
		c = c.WithEnv(key, value)
	}
	return c
}

// lines logs what a plugin prints.
type logWriter struct {
	log   *slog.Logger
	level slog.Level
}

func (l *logWriter) Write(b []byte) (int, error) {
	if text := strings.TrimRight(string(b), "\n"); text != "" {
		l.log.Log(nil, l.level, "wasm log: "+text) //nolint:staticcheck // no handler of ours asks for it
	}
	return len(b), nil
}

// enter returns an instance that is free, with the caller inside.
func (p *plugin) acquireInstance() (*instance, error) {
	all := *p.instances.Load()
	for _, in := range all {
		if !in.broken.Load() && in.mu.tryLock() {
			return in, nil
		}
	}
	if len(all) > 0 && len(all) < runtime.GOMAXPROCS(0) &&
		p.host.memory.canSpare(all[0].footprint) && p.growing.CompareAndSwap(false, true) {
		go func() {
			defer p.growing.Store(false)
			if err := p.addInstance(); err != nil {
				p.reportError(err)
			}
		}()
	}
	for _, in := range all {
		if in.lockUnlessBusy() {
			return in, nil
		}
	}
	for {
		in, err := p.healthyInstance()
		if err != nil {
			return nil, err
		}
		if in.lockIfHealthy() { // each call ends by itself
			return in, nil
		}
	}
}

// healthy returns a working instance, even if it is busy. It starts a new one
// only if all are broken.
func (p *plugin) healthyInstance() (*instance, error) {
	// The lock is held while another instance starts, which can take seconds.
	if in := p.anyHealthy(); in != nil {
		return in, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if in := p.anyHealthy(); in != nil {
		return in, nil
	}
	return p.addInstanceLocked()
}

func (p *plugin) anyHealthy() *instance {
	all, first := *p.instances.Load(), int(p.nextInstance.Add(1))
	for i := range all {
		if in := all[(first+i)%len(all)]; !in.broken.Load() {
			return in
		}
	}
	return nil
}

// add starts another instance, and forgets those that are broken: the requests that they have know them.
func (p *plugin) addInstance() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, err := p.addInstanceLocked()
	return err
}

func (p *plugin) addInstanceLocked() (*instance, error) {
	select {
	case <-p.closed:
		return nil, errors.New("the Wasm plugin was removed from the configuration")
	default:
	}
	// Starting may take seconds, so queued requests share the result of a failure.
	if p.startErr != nil && time.Since(p.failedAt) < time.Second {
		return nil, p.startErr
	}
	in, err := newInstance(p)
	if p.startErr, p.failedAt = err, time.Now(); err != nil {
		return nil, err
	}
	all := slices.DeleteFunc(slices.Clone(*p.instances.Load()), func(in *instance) bool { return in.broken.Load() })
	all = append(all, in)
	p.instances.Store(&all)
	return in, nil
}

// end is called when nothing uses the plugin any more.
func (p *plugin) shutDown() {
	close(p.closed)
	go func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, in := range *p.instances.Load() {
			go in.shutDown()
		}
	}()
}

// mistake logs what a plugin did wrong, at most once a second.
func (p *plugin) reportError(err error) {
	p.host.Stats.Counter("wasm.failed").Inc()
	now := time.Now().Unix()
	if last := p.lastErrorLog.Load(); last != now && p.lastErrorLog.CompareAndSwap(last, now) {
		p.log.Error("Wasm plugin failed while handling a request", "err", err)
	}
}

// unimplemented notes that the plugin has called something that is not here.
func (p *plugin) recordUnimplemented(function string) {
	if _, known := p.module.unimplemented.LoadOrStore(function, true); !known {
		p.log.Warn("Wasm plugin called an unimplemented host function", "function", function)
		p.module.unimplementedCount.Add(1)
		p.host.notifyChange()
	}
}

// notes are what the plugin has asked for in vain.
func (m *module) notes() (out []string) {
	m.unimplemented.Range(func(key, _ any) bool {
		out = append(out, fmt.Sprintf("the plugin called %s, which is not implemented", key))
		return true
	})
	slices.Sort(out)
	return out
}
