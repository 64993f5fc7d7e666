package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// compiledListener is a Listener with its chains. One that only forwards has a path in their place.
type compiledListener struct {
	message [][]byte // the serialised Listener, in parts
	chains  []*compiledChain
	faulty  []*compiledChain // those of them that have something wrong

	// It has a socket, or is an internal one; both if it did not decode.
	socket   *compiled.Listener
	dispatch *compiled.Dispatch
	ranges   []*compiledRange // of the matcher
	findings []*tally
	notes    []string

	template *path // without the cluster that it leads to
	path     *path // with that cluster

	served bool // an earlier version did not refuse
}

// refused says why nobody is served by it, whatever its chains are, and wherever its path leads.
func (l *compiledListener) refused() error {
	switch {
	case l.template != nil:
		return l.template.err
	case l.dispatch != nil:
		return l.dispatch.Refused
	}
	return l.socket.Refused
}

// listener compiles a Listener with its chains. old is what it was before: what would come out the same is taken from there.
func (g *graph) listener(name string, r Resource, old *compiledListener) *compiledListener {
	out := &compiledListener{message: r.parts(), served: old != nil && (old.served || old.refused() == nil)}
	l, chains, err := r.take()
	if err != nil { // it refuses wherever it may stand
		out.socket = &compiled.Listener{Name: name, Refused: err}
		out.dispatch = &compiled.Dispatch{Name: name, Ranges: compiled.NewRanges(0), Refused: err}
		return out
	}
	c := &listenerCompiler{decoder: newDecoder(), graph: g, listener: l, out: out, old: old}
	if old == nil {
		c.old = &compiledListener{}
	}
	if len(chains) == 1 && c.forwards(&chains[0]) {
		return out
	}
	c.chains(chains)
	c.defaultChain()
	logs, notes, err := c.opt.accessLogs(l.GetAccessLog())
	if out.notes = notes; err != nil {
		out.notes = append(out.notes, "access_log: "+err.Error())
	}
	if l.GetInternalListener() == nil {
		c.socket(l)
	} else {
		c.dispatch(l, logs)
	}
	return out
}

// listenerCompiler compiles one listener.
type listenerCompiler struct {
	*decoder
	*graph
	listener *listenerv3.Listener // without filter_chains
	out, old *compiledListener
}

// forwards compiles a listener that sends all connections along a path. It returns false for any other.
func (c *listenerCompiler) forwards(chain *chainField) bool {
	fc, err := decodeChain(chain.raw())
	if err != nil || !isPath(c.listener, fc, c.decoder) {
		return false
	}
	p := c.compilePath(c.listener, fc, c.opt.Baggage)
	c.out.findings = []*tally{c.census.take(c.decoder, c.listener, fc)}
	if err := errors.Join(chain.invalid, refusedBy(c.out.findings...)); err != nil && p.err == nil {
		p.err = fmt.Errorf("listener %q: %w", p.listener, err)
	}
	c.out.template = p
	return true
}

// chains compiles filter_chains.
func (c *listenerCompiler) chains(fields []chainField) {
	before := earlier[compiledChain]{parts: c.old.filterChains(), key: func(ch *compiledChain) string { return ch.name }}
	c.out.chains = make([]*compiledChain, 0, len(fields)+1)
	for i := range fields {
		raw := fields[i].raw()
		last := before.find(chainName(raw))
		ch := last
		if last == nil || !same(last.raw, raw) || last.of == c.out || !c.current(&last.inputs) { // of two that are equal, one is compiled anew
			ch = c.chain(&fields[i])
			if ch.name == "" && len(c.old.filterChains()) != 1 { // An unnamed chain is recognized only if it is the only one.
				last = nil
			}
			c.succeed(ch, last)
		}
		ch.raw = raw // the same bytes as before, if it was there: the old listener can go
		c.add(ch)
	}
}

// defaultChain compiles the chain for connections that no other takes.
func (c *listenerCompiler) defaultChain() {
	fc := c.listener.GetDefaultFilterChain()
	if fc == nil {
		return
	}
	c.listener.DefaultFilterChain = nil // it is counted with the chains
	ch := c.compileChain(fc)
	ch.isDefault = true
	var err error
	if ch.raw, err = proto.Marshal(fc); err != nil {
		ch.raw = nil // a version of it that cannot be honoured would miss them
	}
	c.succeed(ch, c.old.defaultChain())
	c.add(ch)
}

func (c *listenerCompiler) add(ch *compiledChain) {
	ch.of = c.out
	c.out.chains = append(c.out.chains, ch)
	if ch.faulty {
		c.out.faulty = append(c.out.faulty, ch)
	}
}

// defaultChain returns the last chain if it is for connections that no other takes; nil: there is none.
func (l *compiledListener) defaultChain() *compiledChain {
	if n := len(l.chains); n > 0 && l.chains[n-1].isDefault {
		return l.chains[n-1]
	}
	return nil
}

// filterChains returns the others: those of filter_chains.
func (l *compiledListener) filterChains() []*compiledChain {
	if l.defaultChain() != nil {
		return l.chains[:len(l.chains)-1]
	}
	return l.chains
}

// socket compiles a listener with an address: the HBONE port.
func (c *listenerCompiler) socket(l *listenerv3.Listener) {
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
	for _, f := range l.GetListenerFilters() {
		errs = append(errs, fmt.Errorf("listener_filters %q: only supported on an internal listener", f.GetName()))
	}
	if l.GetFilterChainMatcher() != nil {
		errs = append(errs, errors.New("filter_chain_matcher: only supported on an internal listener"))
	}
	if l.GetUseOriginalDst().GetValue() {
		errs = append(errs, errors.New("use_original_dst: not supported"))
	}
	switch chains := c.out.chains; {
	case len(chains) == 0:
		errs = append(errs, errors.New("filter_chains: must not be empty"))
	case len(chains) == 1 && (chains[0].isDefault || !chains[0].matched):
		out.Chain, out.TLS = chains[0].out, chains[0].tls
	default:
		errs = append(errs, fmt.Errorf("filter_chains: found %d chains with filter_chain_match, but a listener on a TCP port supports only a single catch-all chain", len(chains)))
	}
	c.out.socket, c.out.findings = out, []*tally{c.census.take(c.decoder, l)}
	out.Refused = errors.Join(append(errs, refusedBy(c.out.findings...))...)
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

// defaultInspectTimeout is Envoy's listener_filters_timeout.
const defaultInspectTimeout = 15 * time.Second

// dispatch compiles an internal listener, which picks a chain by where a tunnel leads.
func (c *listenerCompiler) dispatch(l *listenerv3.Listener, logs []filter.AccessLog) {
	out := &compiled.Dispatch{
		Name:              l.GetName(),
		InspectTimeout:    xdsvalue.Duration(l.GetListenerFiltersTimeout(), defaultInspectTimeout),
		ContinueOnTimeout: l.GetContinueOnListenerFiltersTimeout(),
		BufferLimit:       int(l.GetPerConnectionBufferLimitBytes().GetValue()),
		Logs:              logs,
	}
	var errs []error
	for _, f := range l.GetListenerFilters() {
		if err := c.listenerFilter(out, f); err != nil {
			errs = append(errs, fmt.Errorf("listener_filters %q: %w", f.GetName(), err))
		}
	}
	chains := c.out.filterChains()
	m := &matching{
		graph: c.graph, of: c.out, d: c.decoder, out: out, chains: make(map[string]*compiledChain, len(chains)),
		before: earlier[compiledRange]{parts: c.old.ranges, key: func(r *compiledRange) string { return r.raw }},
	}
	matched := 0
	for _, ch := range chains {
		if _, ok := m.chains[ch.name]; !ok {
			m.chains[ch.name] = ch
		}
		if ch.matched {
			matched++
		}
		if ch.tls != nil {
			errs = append(errs, fmt.Errorf("filter_chains %q: TLS termination inside a tunnel is not supported", ch.name))
		}
	}
	if def := c.out.defaultChain(); def != nil {
		out.Else = takesAll(def)
	}
	switch {
	case l.GetFilterChainMatcher() != nil:
		m.distinct = len(m.chains) == len(chains)
		errs = append(errs, m.compile(l.GetFilterChainMatcher()))
		slices.Sort(m.refused) // its order is that of a map
	case matched > 0:
		errs = append(errs, errors.New("filter_chains: filter_chain_match is not supported on an internal listener; use filter_chain_matcher"))
	case len(chains) == 1:
		out.Else = takesAll(chains[0])
	case len(chains) > 1:
		errs = append(errs, fmt.Errorf("filter_chains: found %d chains but no filter_chain_matcher to select one", len(chains)))
	case out.Else == nil:
		errs = append(errs, errors.New("filter_chains: must not be empty"))
	}
	if out.Ranges == nil {
		out.Ranges = compiled.NewRanges(0)
	}
	c.out.dispatch, c.out.ranges = out, m.kept
	c.out.findings = slices.Concat(m.findings, []*tally{c.census.take(c.decoder, l)})
	c.out.notes = append(c.out.notes, m.refused...)
	out.Refused = errors.Join(append(errs, refusedBy(c.out.findings...))...)
}

func takesAll(ch *compiledChain) *compiled.PortMatch {
	return &compiled.PortMatch{Any: &compiled.ProtocolMatch{Chain: ch.out}}
}
