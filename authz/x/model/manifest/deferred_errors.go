package manifest

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Repositories contain objects that cannot be applied as written, for example
// because they are for old releases, are part of an exercise, or contain
// placeholders. Such an object is omitted if it was found in a directory and no
// policy depends on it.

// An invalidObject is an object whose errors wait until all policies have been read.
type invalidObject struct {
	istio.Object
	isWaypoint bool
	errors     Errors
	objectText []byte
}

// maySkipInvalidFile reports whether the file being read may be skipped if it
// is invalid. That is the case if [Options.SkipUnreadable] is set and the file
// was found by walking a directory, rather than named by the caller.
func (r *manifestReader) maySkipInvalidFile() bool {
	return r.fromDirScan && r.options.SkipUnreadable
}

// deferErrorsForObject moves r.errors[firstErrorIndex:], the errors of n, to
// r.invalidObjects, unless omitting n could change a decision.
func (r *manifestReader) deferErrorsForObject(firstErrorIndex int, n *documentNode) {
	if n.kind != kindObject {
		return
	}
	kind := n.stringField("kind")
	wrong := slices.Clone(r.errors[firstErrorIndex:])
	if !r.maySkipInvalidFile() || len(wrong) == 0 || slices.ContainsFunc(wrong, func(e *Error) bool {
		return e.conflictingFile != ""
	}) || omissionMayAffectAuthorization(n, wrong[0]) {
		return
	}
	r.errors = r.errors[:firstErrorIndex]
	o := istio.Object{
		Group:     r.readers[kind].apiGroup,
		Kind:      kind,
		Namespace: r.namespaceOf(n),
		Name:      n.memberValue("metadata").stringField("name"),
	}
	r.invalidObjects = append(r.invalidObjects, invalidObject{
		o, n.memberValue("spec").stringField("gatewayClassName") == istio.WaypointClass, wrong, n.toJSON(),
	})
}

// omitErrors moves r.errors[first:] to Set.OmittedErrors, except for conflicts.
func (r *manifestReader) omitErrors(first int) {
	kept := slices.DeleteFunc(r.errors[first:], func(e *Error) bool {
		if e.conflictingFile == "" {
			r.set.OmittedErrors = append(r.set.OmittedErrors, e)
		}
		return e.conflictingFile == ""
	})
	r.errors = r.errors[:first+len(kept)]
}

// omissionMayAffectAuthorization reports whether the invalid object n is a policy, even
// with a misspelled kind, or has a MeshConfig and a valid apiVersion.
func omissionMayAffectAuthorization(n *documentNode, firstErr *Error) bool {
	kind, spec := n.stringField("kind"), n.memberValue("spec")
	if SuggestName(kind, []string{"AuthorizationPolicy", "RequestAuthentication"}) != "" || isPolicyKind(kind) {
		return true
	}
	if strings.HasPrefix(n.stringField("apiVersion"), "security.istio.io") {
		return true
	}
	hasPolicyField := spec.memberValue("rules") != nil || spec.memberValue("jwtRules") != nil ||
		spec.memberValue("action") != nil
	if kind == "" && hasPolicyField {
		return true
	}
	return firstErr.FieldPath != "apiVersion" &&
		(n.memberValue("data").memberValue("mesh") != nil || bytes.Contains(n.toJSON(), []byte(`"meshConfig":`)))
}

// reportRelevantDeferredErrors reports the errors of the invalid objects that are
// waypoints or that a policy depends on. It records the others as skipped input.
func (r *manifestReader) reportRelevantDeferredErrors() {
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
		if (s.isWaypoint || needed[s.Object]) && !r.options.OmitInvalid {
			r.errors = append(r.errors, s.errors...)
			continue
		}
		firstErr := s.errors[0]
		problem := strings.TrimPrefix(firstErr.FieldPath+": ", ": ") + firstErr.Problem
		r.addNonManifest(firstErr.SourceLocation, cmp.Or(firstErr.Object, "document"), "is invalid: "+problem)
		h, read := r.readers[s.Kind]
		if read && s.Kind != "ConfigMap" &&
			(h.apiGroup == "" || h.apiGroup == "apps" || s.Kind == "Gateway" || s.Kind == "ServiceEntry") {
			r.set.InvalidObjects = append(r.set.InvalidObjects, firstErr)
			r.set.resources.objectErrors[s.Object] = firstErr
			skipped := Skipped{
				File:   firstErr.File,
				Line:   firstErr.Line,
				Broken: true,
				Reason: "has an invalid " + firstErr.Object + ": " + problem,
			}
			if enforcingProxySettingsPattern().Match(s.objectText) {
				skipped.Impact = ImpactEnforcingProxies
			}
			evidence := r.meshFiles.evidenceIn(firstErr.File, s.objectText)
			if needed[istio.Object{Kind: "Namespace", Name: s.Namespace}] { // A policy may select it.
				evidence = r.meshFiles.withoutUpdates(s.objectText)
			}
			r.addSkipped(skipped, s.objectText, evidence)
		}
	}
}

// readDeferredEnvoyConfigs reads the Envoy configurations that were found in
// directories, unless they would be evaluated in place of policies.
func (r *manifestReader) readDeferredEnvoyConfigs() {
	for _, d := range r.envoyConfigs {
		if len(r.set.Policies) > 0 {
			r.addNonManifest(d.location, "document",
				"is an Envoy configuration; pass the file by itself to evaluate it")
		} else {
			r.readEnvoyConfig(d.location, d.documentNode)
		}
	}
}
