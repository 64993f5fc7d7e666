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

// common is what the filters for requests and for connections have in common.
type baseFilter struct {
	*deps.Deps
	filter.Named
	enabledMatcher *route.MetadataMatch // filter_enabled_metadata; nil: always
	failOpen       bool
	shadow         bool // shadow_mode: everybody passes

	// What the service is told.
	includeCertificate, includeTLSSession bool
	metadataNamespaces                    []string // metadata_context_namespaces

	decisionCache sync.Map // ruled → *rbac.Verdict
}

// configuration is that of either.
type baseConfig interface {
	GetFilterEnabledMetadata() *matcherv3.MetadataMatcher
	GetFailureModeAllow() bool
	GetShadowMode() bool
	GetIncludePeerCertificate() bool
	GetIncludeTlsSession() bool
	GetMetadataContextNamespaces() []string
	GetBootstrapMetadataLabelsKey() string
}

func newBaseFilter(name filter.Named, c baseConfig, o *deps.Deps) (f *baseFilter, err error) {
	if c.GetBootstrapMetadataLabelsKey() != "" {
		return nil, errors.New(
			"bootstrap_metadata_labels_key: not supported; the authorization service would not receive the labels")
	}
	f = &baseFilter{
		Deps: o, Named: name, failOpen: c.GetFailureModeAllow(), shadow: c.GetShadowMode(),
		includeCertificate: c.GetIncludePeerCertificate(), includeTLSSession: c.GetIncludeTlsSession(),
		metadataNamespaces: c.GetMetadataContextNamespaces(),
	}
	if m := c.GetFilterEnabledMetadata(); m != nil {
		f.enabledMatcher, err = route.CompileMetadataMatch(m)
	}
	return f, wrapFieldError("filter_enabled_metadata", err)
}

// note takes the outcome of a question, for the log.
func (f *baseFilter) recordCallResult(cluster string, err error) {
	f.Services.RecordCall("the authorization service", cluster, !f.failOpen && !f.shadow, err)
}

// policy is the one that wants the service to be asked: the RBAC filter before this one has found it.
func (f *baseFilter) matchedPolicy(m *filter.Metadata) string {
	if f.enabledMatcher == nil {
		return ""
	}
	return m.Get(f.enabledMatcher.Namespace, f.enabledMatcher.Path...).GetStringValue()
}

type decisionKey struct {
	policy          string
	allowed, dryRun bool
}

// verdict is something that the service may decide for a policy. There are as many as policies.
func (f *baseFilter) decisionFor(policy string, allowed, dryRun bool) *rbac.PolicyOutcome {
	k := decisionKey{policy, allowed, dryRun}
	if found, ok := f.decisionCache.Load(k); ok {
		return found.(*rbac.PolicyOutcome)
	}
	v := telemetry.Verdict{Policy: cmp.Or(policy, f.Name()), Action: "CUSTOM", Allowed: allowed}
	if s, ok := authz.ParseSource(policy); ok {
		v.Policy, v.Rule = s.Namespace+"/"+s.Name, strconv.Itoa(s.Rule)
	}
	stored, _ := f.decisionCache.LoadOrStore(k, rbac.NewCustomOutcome(v, dryRun, f.Decisions))
	return stored.(*rbac.PolicyOutcome)
}

// describe describes a connection, with metadata of its own or of a request. Who its two ends are is filter state inside a tunnel; Envoy names nobody there.
func (f *baseFilter) attributeContext(
	c *filter.Conn, state func(key string) (string, bool), m *filter.Metadata,
) *servicev3.AttributeContext {
	peer := func(at netip.AddrPort, principal, key string) *servicev3.AttributeContext_Peer {
		if principal == "" {
			principal, _ = state(key)
		}
		return &servicev3.AttributeContext_Peer{Address: socketAddress(at), Principal: callout.SanitizeUTF8(principal)}
	}
	a := &servicev3.AttributeContext{
		Source:          peer(c.Remote, c.PeerURISAN, filter.PeerPrincipalKey),
		Destination:     peer(c.Local, c.LocalURISAN, filter.LocalPrincipalKey),
		MetadataContext: callout.SelectMetadata(f.metadataNamespaces, m.Struct),
	}
	if cert := c.Handshake.Peer(); f.includeCertificate && cert != nil {
		a.Source.Certificate = telemetry.PEMText(cert)
	}
	if f.includeTLSSession {
		a.TlsSession = &servicev3.AttributeContext_TLSSession{Sni: callout.SanitizeUTF8(c.RequestedServerName)}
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
