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
type common struct {
	*deps.Parts
	filter.Named
	when     *route.MetadataMatch // filter_enabled_metadata; nil: always
	failOpen bool
	shadow   bool // shadow_mode: everybody passes

	// What the service is told.
	certificate, tls bool
	metadata         []string // metadata_context_namespaces

	verdicts sync.Map // ruled → *rbac.Verdict
}

// configuration is that of either.
type configuration interface {
	GetFilterEnabledMetadata() *matcherv3.MetadataMatcher
	GetFailureModeAllow() bool
	GetShadowMode() bool
	GetIncludePeerCertificate() bool
	GetIncludeTlsSession() bool
	GetMetadataContextNamespaces() []string
	GetBootstrapMetadataLabelsKey() string
}

func newCommon(name filter.Named, c configuration, o *deps.Parts) (f *common, err error) {
	if c.GetBootstrapMetadataLabelsKey() != "" {
		return nil, errors.New("bootstrap_metadata_labels_key: not supported; the authorization service would not receive the labels")
	}
	f = &common{
		Parts: o, Named: name, failOpen: c.GetFailureModeAllow(), shadow: c.GetShadowMode(),
		certificate: c.GetIncludePeerCertificate(), tls: c.GetIncludeTlsSession(), metadata: c.GetMetadataContextNamespaces(),
	}
	if m := c.GetFilterEnabledMetadata(); m != nil {
		f.when, err = route.CompileMetadataMatch(m)
	}
	return f, wrap("filter_enabled_metadata", err)
}

// note takes the outcome of a question, for the log.
func (f *common) note(cluster string, err error) {
	f.Services.Note("the authorization service", cluster, !f.failOpen && !f.shadow, err)
}

// policy is the one that wants the service to be asked: the RBAC filter before this one has found it.
func (f *common) policy(m *filter.Metadata) string {
	if f.when == nil {
		return ""
	}
	return m.Get(f.when.Namespace, f.when.Path...).GetStringValue()
}

type ruled struct {
	policy          string
	allowed, dryRun bool
}

// verdict is something that the service may decide for a policy. There are as many as policies.
func (f *common) verdict(policy string, allowed, dryRun bool) *rbac.Verdict {
	k := ruled{policy, allowed, dryRun}
	if found, ok := f.verdicts.Load(k); ok {
		return found.(*rbac.Verdict)
	}
	v := telemetry.Verdict{Policy: cmp.Or(policy, f.Name()), Action: "CUSTOM", Allowed: allowed}
	if s, ok := authz.ParseSource(policy); ok {
		v.Policy, v.Rule = s.Namespace+"/"+s.Name, strconv.Itoa(s.Rule)
	}
	made, _ := f.verdicts.LoadOrStore(k, rbac.NewVerdict(v, dryRun, f.Decisions))
	return made.(*rbac.Verdict)
}

// describe describes a connection, with metadata of its own or of a request. Who its two ends are is filter state inside a tunnel; Envoy names nobody there.
func (f *common) describe(c *filter.Conn, state func(key string) (string, bool), m *filter.Metadata) *servicev3.AttributeContext {
	peer := func(at netip.AddrPort, ofTLS, key string) *servicev3.AttributeContext_Peer {
		if ofTLS == "" {
			ofTLS, _ = state(key)
		}
		return &servicev3.AttributeContext_Peer{Address: address(at), Principal: callout.Clean(ofTLS)}
	}
	a := &servicev3.AttributeContext{
		Source: peer(c.Remote, c.PeerURISAN, filter.PeerPrincipalKey), Destination: peer(c.Local, c.LocalURISAN, filter.LocalPrincipalKey),
		MetadataContext: callout.Metadata(f.metadata, m.Struct),
	}
	if cert := c.Handshake.Peer(); f.certificate && cert != nil {
		a.Source.Certificate = telemetry.PEMText(cert)
	}
	if f.tls {
		a.TlsSession = &servicev3.AttributeContext_TLSSession{Sni: callout.Clean(c.RequestedServerName)}
	}
	return a
}

func address(a netip.AddrPort) *corev3.Address {
	if !a.IsValid() {
		return nil
	}
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address: a.Addr().Unmap().String(), PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: uint32(a.Port())}}}}
}
