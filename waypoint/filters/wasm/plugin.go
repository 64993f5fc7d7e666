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

// A configuredPlugin is a module with its configuration, and the instances that
// run it. Envoy has one instance for each worker thread. A plugin here starts
// with one instance and adds another when all are busy, up to GOMAXPROCS.
type configuredPlugin struct {
	host               *pluginManager
	module             *module
	name, rootID, vmID string
	config, vmConfig   []byte
	environment        map[string]string
	log                *slog.Logger

	instances      atomic.Pointer[[]*moduleInstance]
	mu             sync.Mutex // held while adding or removing instances
	addingInstance atomic.Bool
	closed         chan struct{} // closed when the plugin is no longer used
	// startErr is the error of the last instance that failed to start, at
	// startFailedAt. Both are guarded by mu.
	startErr           error
	startFailedAt      time.Time
	allowStopIteration bool // allow_on_headers_stop_iteration
	lastErrorLogUnix   atomic.Int64
	lastCalloutToken   atomic.Uint32
	calloutsInFlight   atomic.Int32  // HTTP and gRPC calls
	roundRobinCounter  atomic.Uint32 // spreads waiting requests over instances
}

// newPlugin creates a plugin and starts its first instance. It returns an error
// if the plugin fails to start or rejects its configuration.
func newPlugin(pm *pluginManager, m *module, name string, c *wasmv3.PluginConfig) (*configuredPlugin, error) {
	p := &configuredPlugin{
		host:   pm,
		module: m,
		name:   name,
		rootID: c.GetRootId(),
		vmID:   c.GetVmConfig().GetVmId(),
		closed: make(chan struct{}),
		log:    pm.Log.With("plugin", name),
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
	p.instances.Store(&[]*moduleInstance{})
	return p, p.addInstance()
}

// configBytes returns a plugin's configuration in the form that the plugin
// reads. A StringValue or a BytesValue is unwrapped, a Struct is encoded as
// JSON, and any other message stays serialized.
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

func (p *configuredPlugin) newWazeroModuleConfig(in *moduleInstance) wazero.ModuleConfig {
	c := wazero.NewModuleConfig().WithName("").WithStartFunctions().WithSysWalltime().WithSysNanotime().
		WithStdout(outputWriter{in, slog.LevelInfo}).WithStderr(outputWriter{in, slog.LevelError})
	for key, value := range p.environment {
		c = c.WithEnv(key, value)
	}
	return c
}

// acquireInstance returns a locked instance, preferably an idle one. If all
// instances are busy, it may start another in the background, and waits.
func (p *configuredPlugin) acquireInstance() (*moduleInstance, error) {
	all := *p.instances.Load()
	for _, in := range all {
		if !in.terminated.Load() && in.mu.tryLock() {
			return in, nil
		}
	}
	if len(all) > 0 && len(all) < runtime.GOMAXPROCS(0) &&
		p.host.memory.hasMemoryForAnotherInstance(all[0].startupMemoryBytes) &&
		p.addingInstance.CompareAndSwap(false, true) {
		go func() {
			defer p.addingInstance.Store(false)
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
		if in.lockIfHealthy() { // every call has an execution limit
			return in, nil
		}
	}
}

// healthyInstance returns an instance that is not broken, even if it is busy.
// It starts a new instance only if all are broken.
func (p *configuredPlugin) healthyInstance() (*moduleInstance, error) {
	// The lock is held while another instance starts, which can take seconds.
	if in := p.anyHealthyInstance(); in != nil {
		return in, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if in := p.anyHealthyInstance(); in != nil {
		return in, nil
	}
	return p.addInstanceLocked()
}

func (p *configuredPlugin) anyHealthyInstance() *moduleInstance {
	all, first := *p.instances.Load(), int(p.roundRobinCounter.Add(1))
	for i := range all {
		if in := all[(first+i)%len(all)]; !in.terminated.Load() {
			return in
		}
	}
	return nil
}

// addInstance starts another instance and removes broken instances from the
// list. Requests that were using a broken instance keep their reference to it.
func (p *configuredPlugin) addInstance() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, err := p.addInstanceLocked()
	return err
}

func (p *configuredPlugin) addInstanceLocked() (*moduleInstance, error) {
	select {
	case <-p.closed:
		return nil, errors.New("the Wasm plugin was removed from the configuration")
	default:
	}
	// Starting may take seconds, so queued requests share the result of a
	// failure.
	if p.startErr != nil && time.Since(p.startFailedAt) < time.Second {
		return nil, p.startErr
	}
	in, err := newInstance(p)
	p.startErr = err
	p.startFailedAt = time.Now()
	if err != nil {
		return nil, err
	}
	all := slices.DeleteFunc(slices.Clone(*p.instances.Load()),
		func(in *moduleInstance) bool { return in.terminated.Load() })
	all = append(all, in)
	p.instances.Store(&all)
	return in, nil
}

// shutDown shuts down all instances in the background. It is called when the
// plugin is no longer used.
func (p *configuredPlugin) shutDown() {
	close(p.closed)
	go func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, in := range *p.instances.Load() {
			go in.shutDown()
		}
	}()
}

// reportError counts a failure of the plugin, and logs it unless another
// failure was logged in the same second.
func (p *configuredPlugin) reportError(err error) {
	p.host.Stats.Counter("wasm.failed").Inc()
	now := time.Now().Unix()
	if last := p.lastErrorLogUnix.Load(); last != now && p.lastErrorLogUnix.CompareAndSwap(last, now) {
		p.log.Error("Wasm plugin failed while handling a request", "err", err)
	}
}

// recordUnimplementedHostCall records that the plugin has called an
// unimplemented host function. The first call of each function is logged.
func (p *configuredPlugin) recordUnimplementedHostCall(function string) {
	if _, known := p.module.calledUnimplementedFuncs.LoadOrStore(function, true); !known {
		p.log.Warn("Wasm plugin called an unimplemented host function", "function", function)
		p.module.unimplementedCalls.Add(1)
		p.host.notifyChange()
	}
}

// unimplementedFuncWarnings returns a warning for each unimplemented host
// function that the Wasm module has called.
func (m *module) unimplementedFuncWarnings() (out []string) {
	m.calledUnimplementedFuncs.Range(func(key, _ any) bool {
		out = append(out, fmt.Sprintf("the plugin called %s, which is not implemented", key))
		return true
	})
	slices.Sort(out)
	return out
}
