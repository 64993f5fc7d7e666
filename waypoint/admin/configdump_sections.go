package admin

import (
	"slices"
	"time"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	bootstrapv3 "github.com/envoyproxy/go-control-plane/envoy/config/bootstrap/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// A nameFilter reports whether the resource with the given name should be
// included in the config dump (name_regex).
type nameFilter func(name string) bool

// A configDumpSection is one section of the config dump. It is built on demand,
// because the section for 10,000 clusters takes half a second.
type configDumpSection struct {
	descriptor   protoreflect.MessageDescriptor
	buildMessage func() proto.Message
}

// configDumpSections returns the sections of the config dump in Envoy's order.
// It includes empty sections, because istioctl fails if one is missing. The
// endpoints section is included only if includeEDS is true.
func (s *Server) configDumpSections(names nameFilter, includeEDS bool) []configDumpSection {
	of := func(kind proto.Message, build func(nameFilter) proto.Message) configDumpSection {
		return configDumpSection{kind.ProtoReflect().Descriptor(), func() proto.Message { return build(names) }}
	}
	all := []configDumpSection{
		of(&adminv3.BootstrapConfigDump{}, s.buildBootstrapDump),
		of(&adminv3.ClustersConfigDump{}, s.buildClustersDump),
		of(&adminv3.EcdsConfigDump{}, s.buildECDSDump),
	}
	if includeEDS {
		all = append(all, of(&adminv3.EndpointsConfigDump{}, s.buildEndpointsDump))
	}
	return append(all,
		of(&adminv3.ListenersConfigDump{}, s.buildListenersDump),
		of(&adminv3.ScopedRoutesConfigDump{}, func(nameFilter) proto.Message {
			return &adminv3.ScopedRoutesConfigDump{}
		}),
		of(&adminv3.RoutesConfigDump{}, s.buildRoutesDump),
		of(&adminv3.SecretsConfigDump{}, s.buildSecretsDump),
	)
}

// buildBootstrapDump builds an Envoy bootstrap configuration that describes the
// proxy, which receives all resources through delta ADS.
func (s *Server) buildBootstrapDump(nameFilter) proto.Message {
	ads := &corev3.ConfigSource{
		ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
		ResourceApiVersion:    corev3.ApiVersion_V3,
	}
	b := &bootstrapv3.Bootstrap{
		Node: s.dataSources.Node(),
		DynamicResources: &bootstrapv3.Bootstrap_DynamicResources{
			LdsConfig: ads,
			CdsConfig: ads,
			AdsConfig: &corev3.ApiConfigSource{
				ApiType:             corev3.ApiConfigSource_DELTA_GRPC,
				TransportApiVersion: corev3.ApiVersion_V3,
			},
		},
	}
	if a := s.AdminAddr(); a != nil {
		b.Admin = &bootstrapv3.Admin{Address: parseAddress(a.String())}
	}
	// Clone it, because redaction and masks must not modify the proxy's node.
	b = proto.CloneOf(b)
	redactMessage(b.ProtoReflect(), false)
	return &adminv3.BootstrapConfigDump{Bootstrap: b, LastUpdated: timestamppb.New(s.dataSources.StartTime())}
}

func (s *Server) buildClustersDump(names nameFilter) proto.Message {
	snap := s.dataSources.XDSClient().Snapshot(xdsclient.TypeCluster)
	d := &adminv3.ClustersConfigDump{VersionInfo: snap.SystemVersion}
	for _, e := range filterXDSEntries(snap, names) {
		c := &adminv3.ClustersConfigDump_DynamicCluster{
			ErrorState:  failureState(e.Failure),
			LastUpdated: timestampOrNil(e.LastUpdated),
		}
		c.VersionInfo, c.Cluster = lastAcceptedXDSVersion(e)
		// istioctl assumes that every active cluster has a resource.
		if e.Accepted == nil || s.isClusterWarming(e.Name) {
			d.DynamicWarmingClusters = append(d.DynamicWarmingClusters, c)
		} else {
			d.DynamicActiveClusters = append(d.DynamicActiveClusters, c)
		}
	}
	return d
}

// isClusterWarming reports whether the named accepted cluster is not serving
// yet.
func (s *Server) isClusterWarming(name string) bool {
	c := s.dataSources.Clusters().All()[name]
	return c == nil || !c.Config().Warm
}

func (s *Server) buildECDSDump(names nameFilter) proto.Message {
	d := &adminv3.EcdsConfigDump{}
	for _, e := range filterXDSEntries(s.dataSources.XDSClient().Snapshot(xdsclient.TypeExtensionConfig), names) {
		f := &adminv3.EcdsConfigDump_EcdsFilterConfig{
			ErrorState:  failureState(e.Failure),
			LastUpdated: timestampOrNil(e.LastUpdated),
		}
		f.VersionInfo, f.EcdsFilter = lastAcceptedXDSVersion(e)
		d.EcdsFilters = append(d.EcdsFilters, f)
	}
	return d
}

// buildEndpointsDump builds the endpoints section of the config dump from the
// EDS resources and the clusters' inline assignments.
func (s *Server) buildEndpointsDump(names nameFilter) proto.Message {
	d := &adminv3.EndpointsConfigDump{}
	for _, e := range filterXDSEntries(s.dataSources.XDSClient().Snapshot(xdsclient.TypeEndpoint), names) {
		c := &adminv3.EndpointsConfigDump_DynamicEndpointConfig{
			ErrorState:  failureState(e.Failure),
			LastUpdated: timestampOrNil(e.LastUpdated),
		}
		c.VersionInfo, c.EndpointConfig = lastAcceptedXDSVersion(e)
		d.DynamicEndpointConfigs = append(d.DynamicEndpointConfigs, c)
	}
	for _, e := range filterXDSEntries(s.dataSources.XDSClient().Snapshot(xdsclient.TypeCluster), names) {
		c := &clusterv3.Cluster{}
		if e.Accepted == nil || proto.Unmarshal(e.Accepted.Bytes(), c) != nil || c.GetLoadAssignment() == nil {
			continue
		}
		a, err := anypb.New(c.GetLoadAssignment())
		if err != nil {
			continue // cannot fail for a decoded message
		}
		d.DynamicEndpointConfigs = append(d.DynamicEndpointConfigs, &adminv3.EndpointsConfigDump_DynamicEndpointConfig{
			EndpointConfig: redactResource(a),
			LastUpdated:    timestampOrNil(e.LastUpdated),
		})
	}
	return d
}

func (s *Server) buildSecretsDump(names nameFilter) proto.Message {
	d := &adminv3.SecretsConfigDump{}
	for _, sec := range s.dataSources.CertificateStore().Secrets() {
		if !names(sec.Name) {
			continue
		}
		a, err := anypb.New(sec.Secret)
		if err != nil {
			continue // encoding a secret cannot fail
		}
		out := &adminv3.SecretsConfigDump_DynamicSecret{
			Name:        sec.Name,
			VersionInfo: sec.Version,
			LastUpdated: timestampOrNil(sec.LastUpdated),
			Secret:      redactResource(a),
		}
		if sec.Warming {
			if sec.Err != nil {
				out.ErrorState = &adminv3.UpdateFailureState{Details: sec.Err.Error()}
			}
			d.DynamicWarmingSecrets = append(d.DynamicWarmingSecrets, out)
		} else {
			d.DynamicActiveSecrets = append(d.DynamicActiveSecrets, out)
		}
	}
	return d
}

func filterXDSEntries(snap xdsclient.TypeSnapshot, names nameFilter) []xdsclient.Entry {
	return slices.DeleteFunc(snap.Entries, func(e xdsclient.Entry) bool { return !names(e.Name) })
}

// lastAcceptedXDSVersion returns the last version of the xDS resource e that
// the proxy accepted, and that version's content with secrets redacted. It
// returns "", nil if no version has been accepted.
func lastAcceptedXDSVersion(e xdsclient.Entry) (version string, resource *anypb.Any) {
	if e.Accepted == nil {
		return "", nil
	}
	return e.Accepted.Version, redactResource(e.Accepted.Any())
}

// failureState describes the rejected update f for the config dump. It returns
// nil if f is nil.
func failureState(f *xdsclient.Failure) *adminv3.UpdateFailureState {
	if f == nil {
		return nil
	}
	out := &adminv3.UpdateFailureState{Details: f.Details, LastUpdateAttempt: timestampOrNil(f.Time)}
	if f.Resource != nil {
		out.VersionInfo = f.Resource.Version
		out.FailedConfiguration = redactResource(f.Resource.Any())
	}
	return out
}

func timestampOrNil(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}
