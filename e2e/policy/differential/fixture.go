package differential

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// formatFixture formats a policy set and a request as a text fixture that can
// be pasted into the test data of authz/rbac.
func formatFixture(p *pair.ChainPolicies, r *pair.Request, view *authz.Request) string {
	var b strings.Builder
	for i, f := range p.Filters {
		if f.Rules != nil {
			fmt.Fprintf(&b, "Filter %d.\n\nrules:\n%s\n", i, indent(asYAML(f.Rules)))
		}
		if f.ShadowRules != nil {
			fmt.Fprintf(&b, "Filter %d, shadow.\n\nrules:\n%s\n", i, indent(asYAML(f.ShadowRules)))
		}
	}
	fmt.Fprintf(&b, "request: as Envoy's filters see it\n")
	line := func(name, value string) {
		if value != "" {
			fmt.Fprintf(&b, "  %s: %q\n", name, value)
		}
	}
	line("method", view.Method)
	line("scheme", view.Scheme)
	line("authority", view.Authority)
	line("path", view.Path)
	if len(r.HeaderLines) > 0 {
		b.WriteString("  headers:\n")
		for _, l := range r.HeaderLines {
			fmt.Fprintf(&b, "  - %q\n", strings.ToLower(l.Name)+": "+l.Value)
		}
	}
	if r.Principal != "" || r.FilterStateAddress != "" {
		b.WriteString("  filterState:\n")
		if r.Principal != "" {
			fmt.Fprintf(&b, "    %s: %q\n", authz.PeerPrincipal, r.Principal)
		}
		if r.FilterStateAddress != "" {
			fmt.Fprintf(&b, "    %s: %q\n", pair.AddressFilterStateKey, r.FilterStateAddress)
		}
	}
	line("source", view.SourceIP.String())
	line("direct", view.DirectRemoteIP.String())
	line("remote", view.RemoteIP.String())
	line("destination", view.Destination.String())
	line("sni", view.ServerName)
	if r.Claims != nil || r.NonJWTMetadata != nil {
		b.WriteString("  metadata:\n")
		value := func(namespace, key string, v *structpb.Value) {
			if v != nil {
				fmt.Fprintf(&b, "    %s:\n      %s: %s\n", namespace, key, asJSON(v))
			}
		}
		value(pair.JWTMetadataNamespace, pair.JWTPayloadKey, r.Claims)
		value(pair.NonJWTMetadataNamespace, pair.NonJWTMetadataKey, r.NonJWTMetadata)
	}
	if view.Peer != nil {
		fmt.Fprintf(&b, "  peer: {URISANs: %q, DNSSANs: %q, Subject: %q}\n", view.Peer.URISANs, view.Peer.DNSSANs,
			view.Peer.Subject)
	}
	return b.String()
}

func asJSON(m proto.Message) string {
	b, err := protojson.Marshal(m)
	if err != nil {
		return err.Error()
	}
	return string(b)
}

func asYAML(m proto.Message) string {
	b, err := yaml.JSONToYAML([]byte(asJSON(m)))
	if err != nil { // YAML does not allow every character
		return asJSON(m) + "\n"
	}
	return string(b)
}

func indent(s string) string {
	var b strings.Builder
	for line := range strings.Lines(s) {
		b.WriteString("  " + line)
	}
	return b.String()
}
