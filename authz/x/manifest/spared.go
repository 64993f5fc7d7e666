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
type spared struct {
	istio.Object
	waypoint bool
	errors   Errors
	text     []byte
}

// inRepository tells whether the file was found in a folder of which parts may be left out: see [Options.Repository].
func (r *reader) inRepository() bool { return r.folder && r.options.Repository }

// spare takes back the errors from some on. They count again if a policy turns out to need the object.
func (r *reader) spare(from int, n *node) {
	if n.kind != isObject {
		return
	}
	kind := n.str("kind")
	wrong := slices.Clone(r.errors[from:])
	if !r.inRepository() || len(wrong) == 0 || slices.ContainsFunc(wrong, func(e *Error) bool { return e.other != "" }) || mayDecide(n, wrong[0]) {
		return
	}
	r.errors = r.errors[:from]
	o := istio.Object{Group: r.kinds[kind].group, Kind: kind, Namespace: r.namespaceOf(n), Name: n.get("metadata").str("name")}
	r.spared = append(r.spared, spared{o, n.get("spec").str("gatewayClassName") == istio.WaypointClass, wrong, n.json()})
}

// mayDecide knows a policy, also with a mistake in its kind, and what has a MeshConfig that some cluster takes.
func mayDecide(n *node, first *Error) bool {
	kind, spec := n.str("kind"), n.get("spec")
	return Nearest(kind, []string{"AuthorizationPolicy", "RequestAuthentication"}) != "" || isPolicy(kind) || strings.HasPrefix(n.str("apiVersion"), "security.istio.io") ||
		kind == "" && (spec.get("rules") != nil || spec.get("jwtRules") != nil || spec.get("action") != nil) ||
		first.Field != "apiVersion" && (n.get("data").get("mesh") != nil || bytes.Contains(n.json(), []byte(`"meshConfig":`)))
}

// settleSpared says of each what becomes of it, when all policies are known.
func (r *reader) settleSpared() {
	if len(r.spared) == 0 {
		return
	}
	needed := map[istio.Object]bool{}
	for i := range r.set.Policies {
		p := &r.set.Policies[i].Policy
		needed[istio.Object{Kind: "Namespace", Name: p.Namespace}] = true
		for _, o := range Refs(p) {
			needed[o] = true
		}
	}
	for _, s := range r.spared {
		if s.Kind == "Namespace" {
			s.Namespace = ""
		}
		if s.waypoint || needed[s.Object] {
			r.errors = append(r.errors, s.errors...)
			continue
		}
		first := s.errors[0]
		r.leaveOut(first.Place, cmp.Or(first.Object, "document"), "is invalid: "+strings.TrimPrefix(first.Field+": ", ": ")+first.Problem)
		if h, read := r.kinds[s.Kind]; read && s.Kind != "ConfigMap" && (h.group == "" || h.group == "apps" || s.Kind == "Gateway" || s.Kind == "ServiceEntry") {
			r.set.Mistaken = append(r.set.Mistaken, first)
			r.set.mesh.mistaken[s.Object] = first
			k := Skip{File: first.File, Line: first.Line, Reason: "has an invalid " + first.Object + ": " +
				strings.TrimPrefix(first.Field+": ", ": ") + first.Problem}
			if concernsTopology.Match(s.text) {
				k.Content = ContentTopology
			}
			r.skip(k, s.text)
		}
	}
}

// settleDumps reads the configuration of Envoys that lies somewhere in a repository only if that has no policies: it would decide in their place.
func (r *reader) settleDumps() {
	for _, d := range r.dumps {
		if len(r.set.Policies) > 0 {
			r.leaveOut(d.at, "document", "is an Envoy configuration; pass the file by itself to evaluate it")
		} else {
			r.envoy(d.at, d.node)
		}
	}
}
