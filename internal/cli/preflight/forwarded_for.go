package preflight

import (
	"slices"
	"strings"
)

const trustedGatewaysVariable = "GOWAYPOINT_TRUSTED_GATEWAYS"

// forwardedForFinding returns the difference for the policies of one filter chain that
// can depend on the address in x-forwarded-for. sources lists the Kubernetes objects that
// the chain was generated from. The result ok is false if there are no such policies.
func forwardedForFinding(chain object, sources []string) (f IncompatibleSetting, ok bool) {
	walk(chain, func(o object) {
		name, fields := unpack(o)
		ok = ok || (strings.HasPrefix(name, httpFilters+"rbac.") && grantsByRemoteIP(fields))
	})
	return IncompatibleSetting{
		Setting: "remoteIpBlocks",
		ImpactDescription: "unless the caller is one of Istio's gateways, a request must be allowed with the caller's own address too, " +
			"whatever x-forwarded-for says",
		SourceKubeObjects: kubeObjectsConfiguringField(httpFilters+"rbac.", sources),
		Action: "if an ingress controller behind ztunnel or a gateway in another network calls this service, " +
			"list it and your other gateways in " + trustedGatewaysVariable,
	}, ok
}

// grantsByRemoteIP reports whether the remote address can allow a request, or exempt it
// from a rule that denies it or sends it to a provider.
func grantsByRemoteIP(rbac object) bool {
	return slices.ContainsFunc(slices.Concat(values(rbac, "rules"), values(rbac, "shadow_rules")), func(v any) bool {
		rules, _ := v.(object)
		if action := rules["action"]; action == nil || action == "ALLOW" {
			return has(rules, "remote_ip")
		}
		return rules["action"] == "DENY" && has(values(rules, "not_id"), "remote_ip")
	})
}

// listsGateways reports whether the proxy's settings name the trusted gateways.
func (d *ConfigDump) listsGateways() bool {
	config, _ := d.Node.GetMetadata().GetFields()["PROXY_CONFIG"].AsInterface().(object)
	metadata, _ := config["proxyMetadata"].(object)
	list, _ := metadata[trustedGatewaysVariable].(string)
	for _, variable := range d.env {
		if value, ok := strings.CutPrefix(variable, trustedGatewaysVariable+"="); ok {
			list = value
		}
	}
	return strings.Trim(list, ", ") != ""
}
