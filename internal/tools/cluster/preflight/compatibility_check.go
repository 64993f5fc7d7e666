package preflight

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

// Check compiles the configuration in d as a gowaypoint binary with the given
// extensions would, and returns the differences from Envoy.
func Check(d *ConfigDump, extensions []extend.Extension) (*Result, error) {
	return check(d, extensions, d.versionChange())
}

func check(d *ConfigDump, extensions []extend.Extension, version *versionChange) (*Result, error) {
	report, fields, err := waypoint.DryRun(waypoint.Config{
		Node:        d.Node,
		Compressors: brotli.CompressorsByConfigType(),
		Extensions:  extensions,
	}, d.Resources)
	if err != nil {
		return nil, err
	}
	c := &checker{dump: d, services: map[string]*ServiceCompatibility{}}
	for _, names := range []config.ResourceSet{d.Resources.Clusters, d.chainNames()} {
		for name := range names {
			if serviceHost(name) != "" {
				c.service(name)
			}
		}
	}
	r := &Result{}
	c.addUnsupported(report, fields)
	r.Remarks = c.addNotes(report.Notes)
	c.addInspections(version)
	c.addProxyConfig()
	for _, f := range version.findings() {
		c.add("", f)
	}
	for _, reason := range d.rejections {
		c.add("", IncompatibleSetting{
			Setting:           "a listener update that Envoy has rejected",
			ImpactDescription: "gowaypoint would receive it instead of the version that Envoy serves: " + reason,
			Action:            "fix the configuration until istioctl proxy-status shows no error",
			isRepeated:        c.hasInvalidListener,
		})
	}
	for _, text := range d.unknownFieldErrors {
		c.add("", IncompatibleSetting{Setting: "Envoy is newer than this gowaypoint version", ImpactDescription: text})
	}
	for _, host := range slices.Sorted(maps.Keys(c.services)) {
		s := c.services[host]
		sortBySeverity(s.Findings)
		r.Services = append(r.Services, *s)
	}
	if version.isUncertain() {
		r.NotChecked = append(r.NotChecked, "EnvoyFilters that are limited to a proxyVersion: "+version.unread)
	}
	if isRedacted(c.dump.Node.GetMetadata().GetFields()["PROXY_CONFIG"].AsInterface()) {
		r.NotChecked = append(r.NotChecked, "the settings of ProxyConfig that are redacted in the dump")
	}
	r.NotChecked = append(r.NotChecked, dependsOnTraffic)
	return r, nil
}

const dependsOnTraffic = "differences that depend on the traffic or on a backend, " +
	"such as malformed requests, old TLS certificates and changes to open connections: a dump cannot show them"

// A checker collects the findings for each service of a dump.
type checker struct {
	dump     *ConfigDump
	services map[string]*ServiceCompatibility // by host
	// hasInvalidListener is true if a finding explains why Envoy rejects a listener.
	hasInvalidListener bool
}

// service returns the entry of the service that the named cluster or filter
// chain belongs to.
func (c *checker) service(name string) *ServiceCompatibility {
	host := serviceHost(name)
	if c.services[host] == nil {
		c.services[host] = &ServiceCompatibility{Host: host}
	}
	return c.services[host]
}

// add records f for the named cluster or filter chain, unless its service
// already has that finding.
func (c *checker) add(name string, f IncompatibleSetting) {
	s := c.service(name)
	if !slices.ContainsFunc(s.Findings, func(g IncompatibleSetting) bool {
		return g.Setting == f.Setting && g.ImpactDescription == f.ImpactDescription &&
			slices.Equal(g.SourceKubeObjects, f.SourceKubeObjects) && g.summary() == f.summary()
	}) {
		s.Findings = append(s.Findings, f)
	}
}

// addUnsupported records the unsupported fields and the parts that fail closed.
func (c *checker) addUnsupported(report *config.Report, fields []config.UnsupportedFieldOccurrence) {
	sources := c.dump.sources
	failsClosed := map[partID]bool{}
	// A passthrough port gets one finding, instead of one for each of its fields.
	passthrough := map[string]bool{}
	for _, r := range report.Unapplied {
		if strings.Contains(r.Reason, config.PassthroughReason) {
			passthrough[r.Name] = true
			c.add("", IncompatibleSetting{
				FailsClosed:       true,
				Setting:           r.Resource,
				ImpactDescription: config.PassthroughReason,
				SourceKubeObjects: []string{"a listener of the Gateway"},
				Action:            "move the port to another Gateway, or keep this one on Envoy",
			})
		}
	}
	for _, f := range fields {
		if f.Class > xdsfields.IgnoredWithoutEffect && !passthrough[f.Name] {
			p := partID{f.TypeURL, f.Name, f.FilterChainName}
			failsClosed[p] = failsClosed[p] || f.Class == xdsfields.FailClosed
			c.add(cmp.Or(f.FilterChainName, f.Name), IncompatibleSetting{
				FailsClosed:       f.Class == xdsfields.FailClosed,
				Setting:           f.Path,
				ImpactDescription: f.Reason,
				SourceKubeObjects: kubeObjectsConfiguringField(f.Path, sources[p]),
			})
		}
	}
	for _, r := range report.Unapplied {
		_, chain, _ := strings.Cut(r.Resource, chainSeparator)
		// Not already reported for one of its fields.
		if p := (partID{r.TypeURL, r.Name, chain}); !failsClosed[p] && !passthrough[r.Name] {
			c.addUnapplied(cmp.Or(chain, r.Name), &r)
		}
	}
}

// addUnapplied records the mistakes of r, the named cluster or filter chain.
func (c *checker) addUnapplied(name string, r *config.UnappliedResource) {
	f := IncompatibleSetting{FailsClosed: true, Setting: r.Resource, ImpactDescription: r.Reason}
	if len(r.Mistakes) == 0 {
		c.add(name, f)
	}
	for _, m := range r.Mistakes {
		m.Effect = c.effectOfMistake(name, r.TypeURL)
		// Whatever Envoy has accepted is valid.
		if c.dump.Node.GetUserAgentName() == "envoy" && len(c.dump.rejections) == 0 {
			m.Unsupported = true
		}
		f.mistake = &m
		f.SourceKubeObjects = []string{m.Source}
		f.Action = ""
		if f.isInvalid() {
			f.Action = m.Action
			c.hasInvalidListener = c.hasInvalidListener || r.TypeURL == config.TypeListener
		}
		c.add(name, f)
	}
}

// effectOfMistake says what clients get because of a mistake in the named cluster
// or filter chain. The compiler cannot tell, because it lacks the earlier versions.
func (c *checker) effectOfMistake(name, typeURL string) string {
	isListener := typeURL == config.TypeListener
	switch {
	case isListener && (len(c.dump.rejections) > 0 || slices.Contains(c.dump.heldChains, name)):
		return "the pod still uses the last valid configuration, but the requests will fail after a switch or a restart"
	case isListener && c.dump.Node.GetUserAgentName() == "gowaypoint":
		return "the requests fail, and a restart will not change that"
	}
	return "running pods may still use the last valid configuration, but the requests will fail after a switch or a restart"
}

// chainSeparator precedes the name of a filter chain in the compiler's report.
const chainSeparator = ", filter chain "

// addNotes records the compiler's notes as differences, and returns them
// grouped by text.
func (c *checker) addNotes(notes []config.Note) (remarks []Remark) {
	index := map[string]int{}
	for _, n := range notes {
		if _, seen := index[n.Text]; !seen {
			index[n.Text] = len(remarks)
			remarks = append(remarks, Remark{Text: n.Text, Example: n.Resource})
		}
		remarks[index[n.Text]].Count++
		if configwarning.IsSameAsEnvoy(n.Text) || n.IsRepeated {
			continue
		}
		_, name, inChain := strings.Cut(n.Resource, chainSeparator)
		if !inChain {
			_, name, _ = strings.Cut(n.Resource, " ")
		}
		setting, effect, _ := strings.Cut(n.Text, ": ")
		f := IncompatibleSetting{Setting: setting, ImpactDescription: effect}
		hasInvalidKeys := strings.Contains(effect, configwarning.InvalidKeys)
		if hasInvalidKeys || strings.Contains(effect, configwarning.UnfetchedKeys) {
			f.Blocking = hasInvalidKeys
			f.SourceKubeObjects = []string{"RequestAuthentication"}
			f.Action = "correct the issuer's keys"
		}
		if strings.HasSuffix(effect, configwarning.RewriteSkipped) && n.Mistake.Source != "" {
			f.mistake = &n.Mistake
			f.SourceKubeObjects = []string{n.Mistake.Source}
			f.Action = n.Mistake.Action
		}
		if strings.HasSuffix(effect, filter.FailsRequest) {
			f.Blocking = true
			f.Action = "change the script; if it never runs this line, or catches the error, switch with --force"
		}
		c.add(name, f)
	}
	return remarks
}

// addInspections records what the compiler cannot report: deliberate
// differences, content that the dump lacks, and filters that may depend on the
// reported version.
func (c *checker) addInspections(version *versionChange) {
	ids := slices.SortedFunc(maps.Keys(c.dump.parts), func(a, b partID) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.filterChainName, b.filterChainName))
	})
	mesh := c.dump.callerMesh()
	for _, id := range ids {
		name := cmp.Or(id.filterChainName, id.name)
		part := c.dump.decodePart(id)
		in := inspect(part, c.dump.sources[id])
		for _, f := range c.dump.forwardedForFindings(part, c.dump.sources[id], mesh) {
			c.add(name, f)
		}
		for _, f := range in.differences {
			c.add(name, f)
		}
		for _, text := range in.notChecked {
			if s := c.service(name); !slices.Contains(s.NotChecked, text) {
				s.NotChecked = append(s.NotChecked, text)
			}
		}
		if version.isUncertain() && version.from != "" {
			for _, patched := range in.patchedFilters {
				c.add(name, version.patchedFilterFinding(patched))
			}
		}
	}
}

// addProxyConfig records the unsupported settings that are not part of xDS.
func (c *checker) addProxyConfig() {
	proxyConfig := c.dump.Node.GetMetadata().GetFields()["PROXY_CONFIG"]
	if proxyConfig == nil {
		return
	}
	var reports []bootstrap.SettingReport
	text, err := json.Marshal(withoutRedactedVariables(proxyConfig.AsInterface()))
	if err == nil {
		reports, err = bootstrap.CheckProxyConfig(text, c.dump.env...)
	}
	sources := []string{"MeshConfig.defaultConfig, a ProxyConfig or the annotation proxy.istio.io/config"}
	if err != nil {
		_, fatal := errors.AsType[bootstrap.StartupError](err)
		f := IncompatibleSetting{Blocking: fatal, Setting: "ProxyConfig", ImpactDescription: err.Error(), SourceKubeObjects: sources}
		if fatal {
			f.Action = "change the setting, or keep this waypoint on Envoy"
		}
		c.add("", f)
	}
	slices.SortFunc(reports, func(a, b bootstrap.SettingReport) int { return cmp.Compare(a.Setting, b.Setting) })
	for _, r := range reports {
		// Istio's agent fills in some messages with empty values.
		if r.ShouldLogAsWarning && r.Value != "{}" {
			c.add("", IncompatibleSetting{Setting: r.Setting, ImpactDescription: r.Reason, SourceKubeObjects: sources})
		}
	}
}

// chainNames returns the set of all filter chain names in d.
func (d *ConfigDump) chainNames() config.ResourceSet {
	out := config.ResourceSet{}
	for p := range d.sources {
		if p.filterChainName != "" {
			out[p.filterChainName] = config.Resource{}
		}
	}
	return out
}

// serviceNamePattern matches istiod's names for a service's clusters and filter
// chains, DIRECTION|PORT|SUBSET|HOST, and captures the host.
var serviceNamePattern = lazyregexp.New(`^[a-z-]+\|\d+\|[^|]*\|([^|]+)$`)

// serviceHost returns the host of the service that the named cluster or filter
// chain belongs to. It returns "" if all services share the cluster or chain.
func serviceHost(name string) string {
	if m := serviceNamePattern().FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// kubeKindsByXDSMessage maps a prefix of an xDS message name to the kind of
// Kubernetes object that configures the message's fields. The first matching
// prefix applies.
var kubeKindsByXDSMessage = []struct{ message, kind string }{
	{"envoy.extensions.filters.http.wasm.", "WasmPlugin"},
	{"envoy.extensions.filters.network.wasm.", "WasmPlugin"},
	{"envoy.extensions.wasm.", "WasmPlugin"},
	{"envoy.extensions.filters.http.jwt_authn.", "RequestAuthentication"},
	{"envoy.extensions.filters.http.rbac.", "AuthorizationPolicy"},
	{"envoy.extensions.filters.network.rbac.", "AuthorizationPolicy"},
	{"envoy.config.rbac.", "AuthorizationPolicy"},
	{"envoy.extensions.filters.http.ext_authz.", "MeshConfig.extensionProviders"},
	{"envoy.extensions.filters.network.ext_authz.", "MeshConfig.extensionProviders"},
	{"envoy.config.trace.", "Telemetry"},
	{"envoy.type.tracing.", "Telemetry"},
	{"envoy.config.accesslog.", "Telemetry"},
	{"envoy.extensions.access_loggers.", "Telemetry"},
	{"envoy.config.route.", "VirtualService"},
	{"envoy.config.cluster.", "DestinationRule"},
	{"envoy.extensions.clusters.", "ServiceEntry"},
	{"envoy.extensions.load_balancing_policies.", "DestinationRule"},
	{"envoy.extensions.upstreams.", "DestinationRule"},
	{"envoy.extensions.transport_sockets.", "DestinationRule"},
}

// kubeObjectsConfiguringField returns the Kubernetes objects that probably set
// the xDS field at path, so that the user knows which to edit. candidates lists
// possible objects in the form "Kind namespace/name". The result keeps those
// whose kind configures that field.
//
// If none is left, the result is a generic hint such as "DestinationRule or an
// EnvoyFilter".
func kubeObjectsConfiguringField(path string, candidates []string) []string {
	for _, k := range kubeKindsByXDSMessage {
		if !strings.HasPrefix(path, k.message) {
			continue
		}
		var out []string
		for _, o := range candidates {
			if strings.HasPrefix(o, k.kind+" ") || (k.kind == "VirtualService" && strings.Contains(o, "HTTPRoute ")) {
				out = append(out, o)
			}
		}
		if len(out) == 0 {
			out = []string{k.kind + " or an EnvoyFilter"}
		}
		return out
	}
	return []string{"an EnvoyFilter"}
}
