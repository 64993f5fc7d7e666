package extauthz

import (
	"cmp"
	"errors"
	"net/netip"
	"strconv"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// baseFilter holds the state that the HTTP filter and the network filter share.
type baseFilter struct {
	*deps.Deps
	filter.Named
	enabledMetadata *route.MetadataMatch // filter_enabled_metadata; may be nil
	failOpen        bool
	shadowMode      bool // shadow_mode: denials are not enforced

	// These fields select the optional information that is sent to the service.
	includeCertificate, includeTLSSession bool
	metadataNamespaces                    []string // metadata_context_namespaces

	decisionCache sync.Map // maps policyDecisionCacheKey to *rbac.DecisionTelemetry
}

// commonExtAuthzConfig is the configuration that the HTTP filter and the
// network filter have in common.
type commonExtAuthzConfig interface {
	GetFilterEnabledMetadata() *matcherv3.MetadataMatcher
	GetFailureModeAllow() bool
	GetShadowMode() bool
	GetIncludePeerCertificate() bool
	GetIncludeTlsSession() bool
	GetMetadataContextNamespaces() []string
	GetBootstrapMetadataLabelsKey() string
}

func newBaseFilter(name filter.Named, c commonExtAuthzConfig, o *deps.Deps) (f *baseFilter, err error) {
	if c.GetBootstrapMetadataLabelsKey() != "" {
		return nil, errors.New(
			"bootstrap_metadata_labels_key: not supported; the authorization service would not receive the labels")
	}
	f = &baseFilter{
		Deps:               o,
		Named:              name,
		failOpen:           c.GetFailureModeAllow(),
		shadowMode:         c.GetShadowMode(),
		includeCertificate: c.GetIncludePeerCertificate(),
		includeTLSSession:  c.GetIncludeTlsSession(),
		metadataNamespaces: c.GetMetadataContextNamespaces(),
	}
	if m := c.GetFilterEnabledMetadata(); m != nil {
		f.enabledMetadata, err = route.CompileMetadataMatch(m)
	}
	return f, wrapFieldError("filter_enabled_metadata", err)
}

// recordCallResult records whether a call to the service in cluster failed, for
// the log and the list of problems.
func (f *baseFilter) recordCallResult(cluster string, err error) {
	f.Outages.RecordCall("the authorization service", cluster, !f.failOpen && !f.shadowMode, err)
}

// findMatchedCustomPolicyID returns the ID of the CUSTOM policy that triggered
// the check, or "" if there is none. The preceding RBAC filter has stored the
// ID in the dynamic metadata m.
func (f *baseFilter) findMatchedCustomPolicyID(m *filter.DynamicMetadata) string {
	if f.enabledMetadata == nil {
		return ""
	}
	return m.Get(f.enabledMetadata.Namespace, f.enabledMetadata.Path...).GetStringValue()
}

type policyDecisionCacheKey struct {
	policy          string
	allowed, dryRun bool
}

// policyDecision returns the [rbac.DecisionTelemetry] for reporting that the
// authorization service allowed or denied a request under the given CUSTOM
// policy. Outcomes are cached and shared by all requests. The size of the cache
// is bounded by the number of policies.
func (f *baseFilter) policyDecision(policy string, allowed, dryRun bool) *rbac.DecisionTelemetry {
	k := policyDecisionCacheKey{policy, allowed, dryRun}
	if found, ok := f.decisionCache.Load(k); ok {
		return found.(*rbac.DecisionTelemetry)
	}
	v := telemetry.Verdict{Policy: cmp.Or(policy, f.Name()), Action: "CUSTOM", Allowed: allowed}
	if s, ok := authz.ParseSource(policy); ok {
		v.Policy = s.Namespace + "/" + s.Name
		v.Rule = strconv.Itoa(s.Rule)
	}
	stored, _ := f.decisionCache.LoadOrStore(k, rbac.NewExtAuthzDecision(v, dryRun, f.AuthzDecisionMetrics))
	return stored.(*rbac.DecisionTelemetry)
}

// buildCheckRequestAttributes builds the attributes of the connection c for an
// ext_authz CheckRequest. m is the dynamic metadata of the connection or of a
// request.
//
// If the connection is inside an HBONE tunnel, the source and destination
// principals are read from filter state, through the given lookup function.
// Envoy sends no principals for such a connection.
func (f *baseFilter) buildCheckRequestAttributes(
	c *filter.Conn, state func(key string) (string, bool), m *filter.DynamicMetadata,
) *servicev3.AttributeContext {
	peer := func(at netip.AddrPort, principal, key string) *servicev3.AttributeContext_Peer {
		if principal == "" {
			principal, _ = state(key)
		}
		return &servicev3.AttributeContext_Peer{Address: socketAddress(at), Principal: callout.SanitizeUTF8(principal)}
	}
	a := &servicev3.AttributeContext{
		Source:          peer(c.RemoteAddr, c.PeerURISAN, filter.PeerPrincipalKey),
		Destination:     peer(c.LocalAddr, c.LocalURISAN, filter.LocalPrincipalKey),
		MetadataContext: callout.SelectMetadata(f.metadataNamespaces, m.NamespaceAsStruct),
	}
	if cert := c.Handshake.Peer(); f.includeCertificate && cert != nil {
		a.Source.Certificate = telemetry.PEMText(cert)
	}
	if f.includeTLSSession {
		a.TlsSession = &servicev3.AttributeContext_TLSSession{Sni: callout.SanitizeUTF8(c.ServerName)}
	}
	return a
}

func socketAddress(a netip.AddrPort) *corev3.Address {
	if !a.IsValid() {
		return nil
	}
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address:       a.Addr().Unmap().String(),
		PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(a.Port())}}}}
}
