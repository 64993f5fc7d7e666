package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// A compiledListener is a compiled xDS Listener with its filter chains. An
// internal listener that only forwards connections, usually into a CONNECT
// tunnel, has a [tunnelingListener] instead of chains.
type compiledListener struct {
	serializedProtoChunks [][]byte
	chains                []*compiledChain
	chainsWithProblems    []*compiledChain

	// socketListener is set for a listener with an address, and internal for a
	// listener that selects chains for tunnels. Both are set if the Listener
	// could not be decoded.
	socketListener   *compiled.Listener
	internalListener *compiled.InternalListener
	ipRanges         []*compiledIPRange // the matcher's IP ranges, for reuse
	stats            []*fieldStats
	notes            []Note
	droppedSettings  []Note   // see [Resource]
	collectors       []string // of all chains, without duplicates
	// matcherErr describes the leaves of the filter_chain_matcher that fail
	// closed. The other leaves work.
	matcherErr error

	tunnel            *tunnelingListener // destination cluster not resolved
	tunnelingListener *tunnelingListener // destination cluster resolved

	wasPreviouslyValid bool // an earlier version did not fail closed
}

// configErr returns the configuration error that makes the whole listener fail
// closed, or nil if there is none. Errors in individual filter chains are not
// included. For a listener that opens CONNECT tunnels, errors in its upstream
// cluster are not included either.
func (l *compiledListener) configErr() error {
	switch {
	case l.tunnel != nil:
		return l.tunnel.err
	case l.internalListener != nil:
		return l.internalListener.ConfigErr
	}
	return l.socketListener.ConfigErr
}

// compileListener compiles the Listener r and its chains. It reuses the
// unchanged parts of old, the previous version, which may be nil.
func (co *compilation) compileListener(name string, r Resource, old *compiledListener) *compiledListener {
	out := &compiledListener{
		serializedProtoChunks: r.serializedChunks(),
		droppedSettings:       r.droppedSettings,
		wasPreviouslyValid:    old != nil && (old.wasPreviouslyValid || old.configErr() == nil),
	}
	l, chains, err := r.decodeListenerExceptChains()
	if err != nil { // the kind is unknown, so fail both
		out.socketListener = &compiled.Listener{Name: name, ConfigErr: err}
		out.internalListener = &compiled.InternalListener{
			Name:      name,
			Addresses: compiled.NewAddressTable(0),
			ConfigErr: err,
		}
		return out
	}
	c := &listenerCompiler{
		decoder:          newAnyDecoder(),
		comp:             co,
		listener:         l,
		result:           out,
		previousListener: old,
		validates:        r.lazyListener != nil,
	}
	if old == nil {
		c.previousListener = &compiledListener{}
	}
	if len(chains) == 1 && c.compileAsTunnel(&chains[0]) {
		return out
	}
	c.compileChains(chains)
	c.compileDefaultChain()
	logs, notes, err := c.comp.opt.compileAccessLogs(l.GetAccessLog())
	out.notes = textNotes(notes)
	if err != nil {
		out.notes = append(out.notes, Note{Text: "access_log: " + err.Error()})
	}
	if l.GetInternalListener() == nil {
		c.compileSocketListener(l)
	} else {
		c.compileInternalListener(l, logs)
	}
	return out
}

// A listenerCompiler holds the state for compiling one listener.
type listenerCompiler struct {
	decoder                  *anyDecoder
	comp                     *compilation
	listener                 *listenerv3.Listener // without filter_chains
	result, previousListener *compiledListener
	// validates is true if a Validator has left the chains to the compiler.
	validates bool
}

// compileAsTunnel compiles a listener with a single filter chain as a
// [tunnelingListener], an internal listener that forwards every connection in
// the same way. It returns false if the listener is of another kind.
func (c *listenerCompiler) compileAsTunnel(chain *rawChain) bool {
	fc, err := decodeChain(chain.messageBytes())
	if err != nil || !isTunnelForwarder(c.listener, fc, c.decoder) {
		return false
	}
	c.result.notes = c.comp.fieldCounter.dropInvalidSettings(fc.ProtoReflect(), "")
	c.decoder = newAnyDecoder() // it has cached the filters with those settings
	l := c.decoder.compileTunnelingListener(c.listener, fc, c.comp.opt.LocalPeerBaggageHeader)
	c.result.stats = []*fieldStats{c.comp.fieldCounter.countFields(c.decoder, c.listener, fc)}
	err = errors.Join(c.validateChain(0, marshalDecoded(fc)), checkUnsafeFields(c.result.stats...))
	if err != nil && l.err == nil {
		l.err = fmt.Errorf("listener %q: %w", l.listenerName, err)
	}
	c.result.tunnel = l
	return true
}

// validateChain returns the errors for which Envoy would reject raw, the chain at
// index i.
func (c *listenerCompiler) validateChain(i int, raw []byte) error {
	if !c.validates {
		return nil
	}
	return c.comp.fieldCounter.newErrorCollector().checkChain(i, raw)
}

// compileChains compiles the listener's filter_chains, reusing those that have
// not changed.
func (c *listenerCompiler) compileChains(fields []rawChain) {
	before := previousItems[compiledChain]{
		elements: c.previousListener.filterChains(),
		keyOf:    func(ch *compiledChain) string { return ch.name },
	}
	c.result.chains = make([]*compiledChain, 0, len(fields)+1)
	for i := range fields {
		c.comp.pacer.Step()
		raw := fields[i].messageBytes()
		last := before.findByKey(chainName(raw))
		ch := last
		// The second of two identical chains is compiled again.
		if last == nil || !equalBytes(last.serializedChain, raw) || last.listener == c.result ||
			!c.comp.depsUnchanged(&last.dependencies) {
			// An unnamed chain is recognized only if it is the only one.
			if len(chainName(raw)) == 0 && len(c.previousListener.filterChains()) != 1 {
				last = nil
			}
			ch = c.compileSerializedChain(i, raw, last)
			c.comp.applyFallbacks(ch, last)
		}
		// Refer to the new bytes, so that the old listener can be freed.
		ch.serializedChain = raw
		c.addChain(ch)
	}
}

// compileDefaultChain compiles the listener's default_filter_chain, if it has
// one.
func (c *listenerCompiler) compileDefaultChain() {
	fc := c.listener.GetDefaultFilterChain()
	if fc == nil {
		return
	}
	c.listener.DefaultFilterChain = nil // its fields are counted with the chain
	ch := c.comp.compileChain(fc, c.previousListener.defaultChain())
	ch.isDefault = true
	ch.serializedChain = marshalDecoded(fc)
	c.comp.applyFallbacks(ch, c.previousListener.defaultChain())
	c.addChain(ch)
}

func (c *listenerCompiler) addChain(ch *compiledChain) {
	ch.listener = c.result
	c.result.chains = append(c.result.chains, ch)
	if ch.collector != "" && !slices.Contains(c.result.collectors, ch.collector) {
		c.result.collectors = append(c.result.collectors, ch.collector)
	}
	if ch.hasIssues {
		c.result.chainsWithProblems = append(c.result.chainsWithProblems, ch)
	}
}

// defaultChain returns the listener's default_filter_chain, which is stored
// last, or nil if there is none.
func (l *compiledListener) defaultChain() *compiledChain {
	if n := len(l.chains); n > 0 && l.chains[n-1].isDefault {
		return l.chains[n-1]
	}
	return nil
}

// filterChains returns the listener's chains without the default chain.
func (l *compiledListener) filterChains() []*compiledChain {
	if l.defaultChain() != nil {
		return l.chains[:len(l.chains)-1]
	}
	return l.chains
}

// compileSocketListener compiles a listener that has a socket address, which
// for a waypoint is the HBONE port.
func (c *listenerCompiler) compileSocketListener(l *listenerv3.Listener) {
	out := &compiled.Listener{Name: l.GetName()}
	var errs []error
	addrs := []*corev3.Address{l.GetAddress()}
	for _, a := range l.GetAdditionalAddresses() {
		addrs = append(addrs, a.GetAddress())
	}
	for _, a := range addrs {
		ap, err := listenAddress(a)
		if err != nil {
			errs = append(errs, fmt.Errorf("address: %w", err))
			continue
		}
		out.Addresses = append(out.Addresses, ap)
	}
	if slices.ContainsFunc(c.result.chains, passesTCPThrough) {
		errs = append(errs, errors.New(PassthroughReason))
	}
	for _, f := range l.GetListenerFilters() {
		errs = append(errs, fmt.Errorf("listener_filters %q: only supported on an internal listener", f.GetName()))
	}
	if l.GetFilterChainMatcher() != nil {
		errs = append(errs, errors.New("filter_chain_matcher: only supported on an internal listener"))
	}
	if l.GetUseOriginalDst().GetValue() {
		errs = append(errs, errors.New("use_original_dst: not supported"))
	}
	chains := c.result.chains
	switch {
	case len(chains) == 0:
		errs = append(errs, errors.New("filter_chains: must not be empty"))
	case len(chains) == 1 && (chains[0].isDefault || !chains[0].hasFilterChainMatch):
		out.Chain = chains[0].runtimeChain
		out.TLS = chains[0].tls
	default:
		errs = append(errs,
			fmt.Errorf("filter_chains: found %d chains with filter_chain_match, but a listener on a TCP port supports only a single catch-all chain",
				len(chains)))
	}
	c.result.socketListener = out
	c.result.stats = []*fieldStats{c.comp.fieldCounter.countFields(c.decoder, l)}
	out.ConfigErr = errors.Join(append(errs, checkUnsafeFields(c.result.stats...))...)
}

// PassthroughReason is part of the reason why a passthrough port of an east-west
// gateway fails closed.
const PassthroughReason = "TCP and TLS passthrough ports of a gateway are not supported, only HBONE"

// passesTCPThrough reports whether ch belongs to a port that forwards
// connections without terminating TLS, usually by their server name.
func passesTCPThrough(ch *compiledChain) bool {
	return ch.tls == nil && (ch.runtimeChain.TCP != nil || ch.hasFilterChainMatch)
}

func listenAddress(a *corev3.Address) (netip.AddrPort, error) {
	s := a.GetSocketAddress()
	if s == nil {
		return netip.AddrPort{}, errors.New("the listener address must be a socket_address")
	}
	if err := checkSocketAddress(s, false); err != nil {
		return netip.AddrPort{}, err
	}
	ip, err := netip.ParseAddr(s.GetAddress())
	return netip.AddrPortFrom(ip, uint16(s.GetPortValue())), err
}

// defaultListenerFiltersTimeout is Envoy's default for
// listener_filters_timeout.
const defaultListenerFiltersTimeout = 15 * time.Second

// compileInternalListener compiles an internal listener that selects a filter
// chain by the tunnel's destination.
func (c *listenerCompiler) compileInternalListener(l *listenerv3.Listener, logs []filter.AccessLogger) {
	out := &compiled.InternalListener{
		Name:              l.GetName(),
		InspectTimeout:    xdsvalue.Timeout(l.GetListenerFiltersTimeout(), defaultListenerFiltersTimeout),
		ContinueOnTimeout: l.GetContinueOnListenerFiltersTimeout(),
		BufferLimit:       int(l.GetPerConnectionBufferLimitBytes().GetValue()),
		AccessLogs:        logs,
	}
	var errs []error
	for _, f := range l.GetListenerFilters() {
		if err := c.decoder.compileListenerFilter(out, f); err != nil {
			errs = append(errs, fmt.Errorf("listener_filters %q: %w", f.GetName(), err))
		}
	}
	chains := c.result.filterChains()
	m := &matcherCompiler{
		comp:         c.comp,
		listener:     c.result,
		decoder:      c.decoder,
		result:       out,
		chainsByName: make(map[string]*compiledChain, len(chains)),
		prevRanges: previousItems[compiledIPRange]{
			elements: c.previousListener.ipRanges,
			keyOf:    func(r *compiledIPRange) string { return r.serializedRange },
		},
	}
	matched := 0
	for _, ch := range chains {
		if _, ok := m.chainsByName[ch.name]; !ok {
			m.chainsByName[ch.name] = ch
		}
		if ch.hasFilterChainMatch {
			matched++
		}
	}
	for _, ch := range c.result.chains {
		if ch.tls != nil {
			errs = append(errs,
				fmt.Errorf("filter_chains %q: TLS termination inside a tunnel is not supported", ch.name))
		}
	}
	if def := c.result.defaultChain(); def != nil {
		out.DefaultMatch = catchAllMatch(def)
	}
	switch {
	case l.GetFilterChainMatcher() != nil:
		m.uniqueNames = len(m.chainsByName) == len(chains)
		errs = append(errs, m.compileFilterChainMatcher(l.GetFilterChainMatcher()))
		slices.Sort(m.errs) // collected in map order
	case matched > 0:
		errs = append(errs, errors.New(
			"filter_chains: filter_chain_match is not supported on an internal listener; use filter_chain_matcher"))
	case len(chains) == 1:
		out.DefaultMatch = catchAllMatch(chains[0])
	case len(chains) > 1:
		errs = append(errs,
			fmt.Errorf("filter_chains: found %d chains but no filter_chain_matcher to select one", len(chains)))
	case out.DefaultMatch == nil:
		errs = append(errs, errors.New("filter_chains: must not be empty"))
	}
	if out.Addresses == nil {
		out.Addresses = compiled.NewAddressTable(0)
	}
	c.result.internalListener = out
	c.result.ipRanges = m.ipRanges
	c.result.stats = slices.Concat(m.ipMatcherFieldStats,
		[]*fieldStats{c.comp.fieldCounter.countFields(c.decoder, l)})
	if len(m.errs) > 0 {
		c.result.matcherErr = errors.New(strings.Join(slices.Compact(m.errs), "; "))
	}
	out.ConfigErr = errors.Join(append(errs, checkUnsafeFields(c.result.stats...))...)
}

func catchAllMatch(ch *compiledChain) *compiled.PortMatch {
	return &compiled.PortMatch{AnyPort: &compiled.ProtocolMatch{Chain: ch.runtimeChain}}
}
