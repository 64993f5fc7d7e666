package admin

import (
	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// InactiveChainNamespace is the metadata namespace that marks a filter chain whose
// newest version does not serve all of its requests. Its key "reason" says why.
const InactiveChainNamespace = "gowaypoint.inactive"

// buildListenersDump lists the newest version of each listener. Unlike Envoy, the
// proxy activates a listener's chains separately. If some are not active, the
// listener is also listed as warming, and its active state marks those chains.
func (s *Server) buildListenersDump(names nameFilter) proto.Message {
	snap := s.dataSources.XDSClient().Snapshot(xdsclient.TypeListener)
	inactive := s.dataSources.ConfigReport().Inactive
	d := &adminv3.ListenersConfigDump{VersionInfo: snap.SystemVersion}
	for _, e := range filterXDSEntries(snap, names) {
		l := &adminv3.ListenersConfigDump_DynamicListener{
			Name:       e.Name,
			ErrorState: failureState(e.Failure),
		}
		d.DynamicListeners = append(d.DynamicListeners, l)
		if e.Accepted == nil {
			continue
		}
		l.ActiveState = &adminv3.ListenersConfigDump_DynamicListenerState{
			VersionInfo: e.Accepted.Version,
			Listener:    redactResource(e.Accepted.Any()),
			LastUpdated: timestampOrNil(e.LastUpdated),
		}
		if reasons := inactiveChainsOf(e.Name, inactive); len(reasons) > 0 {
			l.WarmingState = proto.CloneOf(l.GetActiveState())
			l.ActiveState.Listener = markInactiveChains(l.GetActiveState().GetListener(), reasons)
		}
	}
	return d
}

// inactiveChainsOf returns why chains of the named listener are not active, by
// chain name.
func inactiveChainsOf(listener string, all []config.InactiveChain) map[string]string {
	reasons := map[string]string{}
	for _, c := range all {
		if c.Listener == listener {
			reasons[c.Chain] = c.Reason
		}
	}
	return reasons
}

// markInactiveChains returns a copy of the packed listener in which the chains in
// reasons have metadata under InactiveChainNamespace. It returns nil if it fails,
// so that the chains never appear to be active.
func markInactiveChains(packed *anypb.Any, reasons map[string]string) *anypb.Any {
	l := &listenerv3.Listener{}
	if packed.UnmarshalTo(l) != nil {
		return nil
	}
	for _, chain := range append(l.GetFilterChains(), l.GetDefaultFilterChain()) {
		reason, ok := reasons[chain.GetName()]
		if chain == nil || !ok {
			continue
		}
		if chain.Metadata == nil {
			chain.Metadata = &corev3.Metadata{}
		}
		if chain.Metadata.FilterMetadata == nil {
			chain.Metadata.FilterMetadata = map[string]*structpb.Struct{}
		}
		chain.Metadata.FilterMetadata[InactiveChainNamespace] = &structpb.Struct{
			Fields: map[string]*structpb.Value{"reason": structpb.NewStringValue(reason)},
		}
	}
	marked, _ := anypb.New(l) // nil after an error
	return marked
}
