package preflight

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/decompile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/namedcallers"

	rbachttpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
)

// forwardedForFindings returns the differences for the policies of one filter chain that
// can depend on the address in x-forwarded-for. sources lists the Kubernetes objects that
// the chain was generated from.
func (d *ConfigDump) forwardedForFindings(
	chain object, sources []string, mesh namedcallers.Mesh,
) (all []IncompatibleSetting) {
	var filters []object
	walk(chain, func(o object) {
		if name, fields := unpack(o); strings.HasPrefix(name, httpFilters+"rbac.") {
			filters = append(filters, fields)
		}
	})
	if !slices.ContainsFunc(filters, func(rbac object) bool { return has(rbac, "remote_ip") }) {
		return nil
	}
	policies, isComplete := recoverPolicies(filters)
	callers, hasUnnamed := mesh.Untrusted(policies)
	for _, c := range callers {
		p := &policies[c.PolicyIndex]
		all = append(all, IncompatibleSetting{
			Setting:           "remoteIpBlocks",
			ImpactDescription: c.Problem(),
			SourceKubeObjects: []string{"AuthorizationPolicy " + p.Namespace + "/" + p.Name},
			Action:            c.Advice(),
		})
	}
	// Even one of Istio's gateways must be listed if it runs in another network.
	hasNetworks := d.Node.GetMetadata().GetFields()["NETWORK"].GetStringValue() != ""
	knowsEveryCaller := isComplete && !hasUnnamed && !hasNetworks
	if mesh.Gateways != nil || knowsEveryCaller || !slices.ContainsFunc(filters, mayStopPodAddress) {
		return all
	}
	return append(all, IncompatibleSetting{
		Setting: "remoteIpBlocks",
		ImpactDescription: "unless the caller is one of Istio's gateways, a request must be allowed with the caller's own address too, " +
			"whatever x-forwarded-for says",
		SourceKubeObjects: kubeObjectsConfiguringField(httpFilters+"rbac.", sources),
		Action: "if an ingress controller behind ztunnel or a gateway in another network calls this service, " +
			"list it and your other gateways in " + proxysetting.TrustedGateways,
	})
}

// mayStopPodAddress reports whether rbac may deny a request, or send it to a provider, because
// its remote address is that of a pod.
func mayStopPodAddress(rbac object) bool {
	return slices.ContainsFunc(slices.Concat(values(rbac, "rules"), values(rbac, "shadow_rules")), func(v any) bool {
		rules, _ := v.(object)
		if action := rules["action"]; action == nil || action == "ALLOW" {
			return has(rules, "remote_ip")
		}
		if rules["action"] != "DENY" {
			return false
		}
		excludesAddresses := has(values(rules, "not_id"), "remote_ip")
		return excludesAddresses || slices.ContainsFunc(values(rules, "remote_ip"), mayContainPods)
	})
}

// mayContainPods reports whether the CidrRange v may contain the address of a pod.
func mayContainPods(v any) bool {
	cidr, _ := v.(object)
	text := fmt.Sprintf("%v/%v", cidr["address_prefix"], cmp.Or(cidr["prefix_len"], any(0)))
	prefix, err := netip.ParsePrefix(text)
	return err != nil || namedcallers.MayContainPods(prefix)
}

// recoverPolicies returns the AuthorizationPolicies from which istiod generated the given
// RBAC filters, and reports whether they account for all rules.
func recoverPolicies(filters []object) (policies []istio.Policy, isComplete bool) {
	isComplete = true
	options := protojson.UnmarshalOptions{DiscardUnknown: true, Resolver: lenientResolver{protoregistry.GlobalTypes}}
	var all []decompile.RBACFilterRules
	for _, fields := range filters {
		var f rbachttpv3.RBAC
		text, err := json.Marshal(fields)
		if err != nil || options.Unmarshal(text, &f) != nil || has(fields, "rbac") { // a route's own rules
			isComplete = false
			continue
		}
		all = append(all, decompile.HTTPFilterRules(&f))
	}
	for _, p := range decompile.RecoverPolicies(all) {
		if p.FailureReason != "" || p.Namespace == "" {
			isComplete = false
			continue
		}
		policies = append(policies, p.Policy)
	}
	return policies, isComplete
}

// callerMesh returns what d shows about the waypoint's gateways.
func (d *ConfigDump) callerMesh() namedcallers.Mesh {
	mesh := namedcallers.Mesh{TrustDomains: d.trustDomains(), Workloads: d.workloads}
	listed, _ := proxysetting.ParseGateways(d.setting(proxysetting.TrustedGateways)) // addProxyConfig reports mistakes
	mesh.Gateways = istio.ExpandAliases(listed, mesh.TrustDomains)
	return mesh
}

// setting returns the value of one of gowaypoint's own settings.
func (d *ConfigDump) setting(name string) string {
	for _, variable := range slices.Backward(d.env) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok && value != "" {
			return value
		}
	}
	config, _ := d.Node.GetMetadata().GetFields()["PROXY_CONFIG"].AsInterface().(object)
	metadata, _ := config["proxyMetadata"].(object)
	value, _ := metadata[name].(string)
	return value
}

// trustDomains returns the trust domains whose clients the HBONE port accepts, starting with
// the mesh's own.
func (d *ConfigDump) trustDomains() (domains []string) {
	for id := range d.parts {
		if id.name != "connect_terminate" {
			continue
		}
		for _, v := range values(values(d.decodePart(id), "match_typed_subject_alt_names"), "prefix") {
			prefix, _ := v.(string)
			if domain, _, _ := strings.Cut(istioname.TrimScheme(prefix), "/"); !slices.Contains(domains, domain) {
				domains = append(domains, domain)
			}
		}
	}
	if domains == nil {
		return []string{manifest.DefaultTrustDomain}
	}
	return domains
}

// clusterWorkloads returns a function for [namedcallers.Mesh].Workloads that reads the pods of
// each namespace once. If it cannot, the callers are judged by their names, as for a dump.
func clusterWorkloads(ctx context.Context, k kubectl.Command) func(namespace string) []namedcallers.Workload {
	known := map[string][]namedcallers.Workload{}
	return func(namespace string) []namedcallers.Workload {
		if _, isRead := known[namespace]; !isRead {
			known[namespace] = readWorkloads(ctx, k, namespace)
		}
		return known[namespace]
	}
}

func readWorkloads(ctx context.Context, k kubectl.Command, namespace string) (all []namedcallers.Workload) {
	var pods struct {
		Items []struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Spec     struct{ ServiceAccountName string }
			Status   struct{ PodIP string }
		}
	}
	if err := k.Get(ctx, &pods, "pods", "--namespace="+namespace); err != nil {
		return nil
	}
	for _, pod := range pods.Items {
		addr, err := netip.ParseAddr(pod.Status.PodIP)
		if err != nil || manifest.BelongsToWaypoint(pod.Metadata.Labels) {
			continue
		}
		all = append(all, namedcallers.Workload{
			ServiceAccount: pod.Spec.ServiceAccountName,
			// The proxy takes every caller that is not behind ztunnel for a gateway.
			IsGateway: pod.Metadata.Annotations["ambient.istio.io/redirection"] != "enabled",
			Addresses: []netip.Addr{addr},
		})
	}
	return all
}
