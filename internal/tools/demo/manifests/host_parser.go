package manifests

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// serviceHostSuffix ends the fully qualified host name of every Service.
const serviceHostSuffix = ".svc." + TrustDomain

// wellKnownInternetTLDs are the suffixes that suggest an internet host. The
// public suffix list is too broad for this, because it has many words that are
// ordinary namespace names, such as shop and prod.
const wellKnownInternetTLDs = " com org net edu gov mil int info biz io ai co dev app cloud me tv xyz local " +
	"internal at au be br ca ch cn cz de dk es eu fi fr ie il in it jp kr mx nl no nz pl pt ru se sg tw ua uk us za "

// A hostParser determines which Service the host of a VirtualService or
// DestinationRule names. The zero value is ready to use.
type hostParser struct {
	knownNamespaces   map[string]bool // defined, or containing an object
	serviceEntryHosts map[string]bool
}

// addKnown records the namespace and the external hosts that r defines.
func (p *hostParser) addKnown(r *manifest.UndecodedResource) {
	if p.knownNamespaces == nil {
		p.knownNamespaces = map[string]bool{}
		p.serviceEntryHosts = map[string]bool{}
	}
	p.knownNamespaces[r.Namespace] = true
	switch r.Kind {
	case "Namespace":
		p.knownNamespaces[r.Name] = true
	case "ServiceEntry":
		for _, host := range decodePartialObject(r).Spec.Hosts {
			p.serviceEntryHosts[host] = true
		}
	}
}

// parseServiceHost returns the Service that a host such as cart, cart.shop or
// cart.shop.svc.cluster.local names. It returns false for wildcards and for
// hosts outside the cluster, such as httpbin.org.
func (p *hostParser) parseServiceHost(host, defaultNamespace string) (namespace, name string, ok bool) {
	name, rest, _ := strings.Cut(host, ".")
	namespace, suffix, _ := strings.Cut(rest, ".")
	switch {
	case name == "", strings.Contains(host, "*"), !slices.Contains([]string{"", "svc", "svc." + TrustDomain}, suffix):
		return "", host, false
	case namespace != "" && suffix == "":
		if p.serviceEntryHosts[host] ||
			(!p.knownNamespaces[namespace] && strings.Contains(wellKnownInternetTLDs, " "+namespace+" ")) {
			return "", host, false
		}
	}
	return cmp.Or(namespace, defaultNamespace), name, true
}

// parseHost returns the namespace and name of the Service that host refers to
// in the manifest d. It warns about a partly qualified host name, which works
// in the demo but not in a cluster.
func (r *meshReader) parseHost(d *manifestDocument, host string) (namespace, name string, ok bool) {
	namespace, name, ok = r.hostParser.parseServiceHost(host, d.Namespace)
	if ok && host != name && !strings.HasSuffix(host, serviceHostSuffix) {
		r.warnf(d, "the demo treats the host %q as a Service, but istiod does not expand such names; use %s",
			host, name+"."+namespace+serviceHostSuffix)
	}
	return namespace, name, ok
}

// isServiceWildcard reports whether host is a wildcard that can match a Service.
func isServiceWildcard(host string) bool {
	suffix, ok := strings.CutPrefix(host, "*")
	return ok && (strings.HasSuffix(suffix, serviceHostSuffix) || strings.HasSuffix(serviceHostSuffix, suffix))
}
