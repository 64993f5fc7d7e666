package manifest

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A repository has objects that nobody could apply as they stand: of old releases, of exercises, with placeholders. One that was found in a folder is left out
// unless policies rest on it.

// spared is such an object, with what is wrong with it.
type invalidObject struct {
	istio.Object
	isWaypoint bool
	errors     Errors
	text       []byte
}

// inRepository tells whether the file was found in a folder of which parts may be left out: see [Options.Repository].
func (r *reader) inRepository() bool { return r.fromDirectory && r.options.Repository }

// spare takes back the errors from some on. They count again if a policy turns out to need the object.
func (r *reader) deferErrors(from int, n *node) {
	if n.kind != kindObject {
		return
	}
	kind := n.stringField("kind")
	wrong := slices.Clone(r.errors[from:])
	if !r.inRepository() || len(wrong) == 0 || slices.ContainsFunc(wrong, func(e *Error) bool {
		return e.conflictingFile != ""
	}) || mayAffectDecisions(n, wrong[0]) {
		return
	}
	r.errors = r.errors[:from]
	o := istio.Object{
		Group: r.kindHandlers[kind].group, Kind: kind, Namespace: r.namespaceOf(n),
		Name: n.get("metadata").stringField("name"),
	}
	r.invalidObjects = append(r.invalidObjects, invalidObject{
		o, n.get("spec").stringField("gatewayClassName") == istio.WaypointClass, wrong, n.toJSON(),
	})
}

// mayDecide knows a policy, also with a mistake in its kind, and what has a MeshConfig that some cluster takes.
func mayAffectDecisions(n *node, first *Error) bool {
	kind, spec := n.stringField("kind"), n.get("spec")
	return SuggestName(kind, []string{"AuthorizationPolicy", "RequestAuthentication"}) != "" || isPolicyKind(kind) ||
		strings.HasPrefix(n.stringField("apiVersion"), "security.istio.io") ||
		kind == "" && (spec.get("rules") != nil || spec.get("jwtRules") != nil || spec.get("action") != nil) ||
		first.Field != "apiVersion" &&
			(n.get("data").get("mesh") != nil || bytes.Contains(n.toJSON(), []byte(`"meshConfig":`)))
}

// settleSpared says of each what becomes of it, when all policies are known.
func (r *reader) resolveInvalidObjects() {
	if len(r.invalidObjects) == 0 {
		return
	}
	needed := map[istio.Object]bool{}
	for i := range r.set.Policies {
		p := &r.set.Policies[i].Policy
		needed[istio.Object{Kind: "Namespace", Name: p.Namespace}] = true
		for _, o := range TargetRefs(p) {
			needed[o] = true
		}
	}
	for _, s := range r.invalidObjects {
		if s.Kind == "Namespace" {
			s.Namespace = ""
		}
		if s.isWaypoint || needed[s.Object] {
			r.errors = append(r.errors, s.errors...)
			continue
		}
		first := s.errors[0]
		r.omit(first.Place, cmp.Or(first.Object, "document"),
			"is invalid: "+strings.TrimPrefix(first.Field+": ", ": ")+first.Problem)
		if h, read := r.kindHandlers[s.Kind]; read && s.Kind != "ConfigMap" &&
			(h.group == "" || h.group == "apps" || s.Kind == "Gateway" || s.Kind == "ServiceEntry") {
			r.set.InvalidObjects = append(r.set.InvalidObjects, first)
			r.set.mesh.invalidObjects[s.Object] = first
			k := SkippedInput{File: first.File, Line: first.Line, Reason: "has an invalid " + first.Object + ": " +
				strings.TrimPrefix(first.Field+": ", ": ") + first.Problem}
			if topologyPattern.Match(s.text) {
				k.Impact = ImpactTopology
			}
			r.recordSkipped(k, s.text)
		}
	}
}

// settleDumps reads the configuration of Envoys that lies somewhere in a repository only if that has no policies: it would decide in their place.
func (r *reader) resolveDeferredDumps() {
	for _, d := range r.deferredDumps {
		if len(r.set.Policies) > 0 {
			r.omit(d.place, "document", "is an Envoy configuration; pass the file by itself to evaluate it")
		} else {
			r.readEnvoyConfig(d.place, d.node)
		}
	}
}
