package lint

import "github.com/gowaypoint/gowaypoint/internal/shared/findingid"

// AllRuleDefinitions returns all lint rules. Their IDs are stable.
//
// The rules after "custom-field" concern where a policy is enforced, such as a
// policy that targets a Service without a waypoint. They use the same IDs as
// the warnings from [istio.Mesh.WhoEnforces].
func AllRuleDefinitions() []RuleDefinition {
	return []RuleDefinition{
		{findingid.Invalid, Error, "istiod would reject the policy"},
		{SkippedInputRuleID, Error, "a file that may contain policies could not be read, so it was not checked"},
		{findingid.DryRunValue, Error, "the istio.io/dry-run annotation is not true or false"},
		{findingid.DisableValue, Error, "the lint.gowaypoint.io/disable annotation lists an unknown rule"},

		{findingid.DenyWithoutRules, Error, "a DENY, AUDIT or CUSTOM policy has no rules, so it has no effect"},
		{findingid.MatchesNothing, Error, "a rule contradicts itself, so no request matches it"},
		{findingid.RulesOrTrap, Warning, "an extra dash in the YAML splits one rule into two, and a request only has to match one of them"},
		{findingid.OnlyExceptions, Warning, "an ALLOW rule has only negative fields such as notPaths, so it allows everything else"},
		{findingid.ExceptionsCancelOut, Warning, "two alternatives each match what the other excludes, so neither exception applies"},
		{
			findingid.NameSaysDeny, Warning,
			"a policy's name suggests that it denies, but it has no action and defaults to ALLOW",
		},
		{
			findingid.MeshWideAllowAll, Warning,
			"a policy in the root namespace allows every request, so other ALLOW policies have no effect",
		},
		{findingid.AllowPoliciesAddUp, Info, "one ALLOW policy restricts clients and another restricts operations, but a request only has to match one"},
		{findingid.DuplicateValue, Info, "a value is already covered by another value in the same list"},
		{findingid.AuditAlone, Info, "an AUDIT policy only flags requests, so it has no effect unless an access log filter selects them"},

		{findingid.ShadowedRule, Warning, "a rule is redundant because another rule with the same action matches all of its requests"},
		{findingid.DenyCoversAllow, Warning, "a DENY rule denies every request that an ALLOW rule allows"},
		{
			findingid.PerhapsShadowed, Info,
			"a rule is redundant, but it takes several other rules, or a comparison of different fields or patterns, to see that",
		},
		{findingid.OverlapLimit, Info, "a limit ended the search for redundant rules, so lint may have missed some"},

		{findingid.PrincipalForm, Error, "a principal does not have the form TRUST-DOMAIN/ns/NAMESPACE/sa/ACCOUNT"},
		{findingid.NameForm, Error, "a namespace or service account name is invalid"},
		{findingid.TrustDomain, Warning, "a principal belongs to a trust domain other than the mesh's"},
		{findingid.WidePrincipal, Warning, "a wildcard in a principal also matches identities that other users of the cluster can create"},
		{findingid.WideNamespace, Info, "a wildcard in a namespace also matches namespaces that are created later"},

		{findingid.MethodForm, Error, "a method is not a valid HTTP method"},
		{findingid.PathForm, Error, "a path can never match, for example because it has no leading slash, has a query or is a full URL"},
		{findingid.PathNotNormal, Error, "a path can never match because normalization changes request paths first"},
		{findingid.PathRegex, Error, "a path looks like a regular expression, which policies do not support"},
		{findingid.MiddleWildcard, Error, "a * in the middle of a value is a literal character, not a wildcard"},
		{findingid.PathBypass, Warning, "on Envoy, a client can bypass a DENY rule, or notPaths in an ALLOW rule, " +
			"with another form of the path, such as //admin"},
		{findingid.PathPrefix, Info, "a path prefix does not end with a slash, so /api* also matches /api-internal"},
		{findingid.HostPort, Warning, "a host is listed without a port, so an ALLOW rule misses a Host header that has one, and on Envoy so does a DENY rule"},
		{findingid.HostForm, Error, "a host contains a URL scheme or a path, so it never matches"},
		{findingid.WideHost, Warning, "a host suffix has no leading dot, so it also matches other domains"},
		{findingid.HeaderName, Error, "a condition uses a pseudo-header or an invalid header name"},
		{findingid.HeaderBypass, Info, "a DENY rule depends on a header value, which the client controls"},

		{findingid.PortForm, Error, "a port is not a valid port number"},
		{findingid.PortNotOfService, Warning, "a port is not one of the Service's ports (waypoints match the Service port)"},
		{findingid.L7OnTCPPort, Warning, "a rule uses HTTP attributes, but the policy also applies to a non-HTTP port"},
		{findingid.RangeForm, Warning, "a CIDR range has host bits set"},
		{findingid.AllAddresses, Info, "a rule lists 0.0.0.0/0 without ::/0, or the reverse"},
		{findingid.IPAtWaypoint, Warning, "a rule matches on the client's IP address, which an Envoy waypoint cannot see with an older istiod"},
		{findingid.ForwardedAddress, Warning, "on Envoy, remoteIpBlocks trusts X-Forwarded-For, which clients can forge"},

		{
			findingid.UntrustedCaller, Warning,
			"a policy on remote addresses names a caller whose X-Forwarded-For gowaypoint does not trust",
		},
		{
			findingid.EscapedSlashBackend, Warning,
			"a Service is listed in GOWAYPOINT_KEEP_ESCAPED_SLASHES, but one of its routes leads to a Service that is not",
		},
		{
			findingid.WaypointSetting, Warning,
			"GOWAYPOINT_TRUSTED_GATEWAYS or GOWAYPOINT_KEEP_ESCAPED_SLASHES has an invalid entry, or one that matches another mesh",
		},

		{findingid.RequestPrincipalForm, Error, "a request principal does not have the form ISSUER/SUBJECT"},
		{findingid.JWTWithoutAuthentication, Warning, "a rule depends on a JWT, but no RequestAuthentication applies to the target"},
		{findingid.JWTOptional, Warning, "a RequestAuthentication validates tokens, but nothing requires one, so requests without a token are allowed"},

		{findingid.TargetMissing, Warning, "a targetRef refers to a resource that is not in the input"},
		{findingid.TargetKind, Error, "a targetRef has a kind or group that Istio does not support"},
		{findingid.TargetRoute, Warning, "a targetRef refers to an HTTPRoute, which requires a feature flag in istiod"},
		{findingid.CustomProvider, Error, "a CUSTOM policy uses a provider that MeshConfig does not define"},
		{findingid.CustomProviders, Error, "two CUSTOM policies for one target use different providers, which istiod does not allow by default"},
		{findingid.CustomField, Error, "a CUSTOM policy uses a field that is not supported with that action"},

		{
			findingid.ForeignDomainAtZtunnel, Warning,
			"a principal relies on cluster.local or another alias, which ztunnel expands only since Istio 1.30.9, 1.31.5 and 1.32.1",
		},
		{findingid.NotAtWaypoint, Info, "a policy has no targetRefs, and the input does not show which proxies enforce it"},

		{findingid.TargetOtherNamespace, Error, "a targetRef refers to a Service in another namespace"},
		{findingid.GatewayMissing, Error, "a targetRef refers to a Gateway that does not exist"},
		{findingid.GatewayOtherNamespace, Error, "a targetRef refers to a Gateway in another namespace"},
		{findingid.TargetNamespace, Error, "a targetRef sets a namespace other than the policy's"},
		{findingid.GatewayClassOutsideRoot, Error, "a policy targets a GatewayClass but is not in the root namespace"},
		{findingid.GatewayClassName, Error, "a policy targets a GatewayClass other than istio-waypoint"},
		{findingid.GatewayClassVersion, Error, "a policy targets a GatewayClass, which requires Istio 1.25"},
		{findingid.TargetWithoutWaypoint, Error, "a policy targets a Service that does not use a waypoint"},
		{findingid.WaypointMissing, Error, "a Service is labeled to use a waypoint that does not exist"},
		{
			findingid.WaypointFor, Error,
			"the waypoint's istio.io/waypoint-for label excludes the traffic that the policy targets",
		},
		{findingid.SelectsNothing, Error, "a selector matches no pods"},
		{findingid.EmptySelector, Warning, "a selector is empty, which matches no pods in ambient mode before Istio 1.30.10, 1.31.6 and 1.32.2"},
		{
			findingid.SelectsWaypoint, Error,
			"a selector matches a waypoint's pods, but waypoints ignore policies with a selector",
		},
		{findingid.NotInMesh, Warning, "a selector matches pods that are not in the mesh"},
		{findingid.ActionAtZtunnel, Error, "only ztunnel enforces the policy, and ztunnel supports only ALLOW and DENY"},
		{findingid.DryRunAtZtunnel, Warning, "a dry-run policy is not sent to ztunnel, so it logs nothing"},
		{findingid.DryRunEnforced, Error, "a dry-run policy is actually enforced"},
		{findingid.DenyL7AtZtunnel, Error, "a DENY rule uses HTTP attributes, which match every connection at ztunnel since Istio 1.31.6 and 1.32.2"},
		{findingid.L7AtZtunnel, Warning, "a rule uses HTTP attributes, but only ztunnel enforces the policy"},
		{findingid.TrustDomainsAtZtunnel, Warning,
			"a rule uses trustDomains, which ztunnel enforces only in some forms, and only since Istio 1.30.9, 1.31.5 and 1.32.1"},
		{findingid.WaypointDenied, Error, "a policy denies the waypoint's own connections to the pods"},
		{findingid.SeesWaypointIdentity, Warning, "a rule matches on the client's identity, but the pods only see the waypoint's identity"},
		{findingid.SelectorBehindWaypoint, Warning, "a policy selects pods behind a waypoint, but waypoints ignore policies with a selector"},
		{findingid.NamespaceWideNotAtWaypoint, Warning, "a namespace-wide policy is not enforced by waypoints"},
		{findingid.GatewaysToo, Info, "a namespace-wide or mesh-wide policy also applies to gateways"},
		{findingid.SelectorAndTargetRefs, Error, "a policy has both a selector and targetRefs"},
		{findingid.Headless, Info, "a Service is headless, so its clients bypass the waypoint"},
		{findingid.AroundWaypoint, Info, "clients can bypass the waypoint, and no policy on the pods denies those direct connections"},
		{findingid.WaypointUnused, Info, "a policy targets a waypoint that no Service or workload uses"},
	}
}
