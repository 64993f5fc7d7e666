package manifest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// An Impact classifies a manifest that could not be evaluated, such as a Helm
// template, by how it could change authorization decisions.
type Impact uint8

// The classes of skipped input, from the least to the most significant.
const (
	// ImpactNone means that the input shows no sign of affecting a decision.
	ImpactNone Impact = iota
	// ImpactEnforcingProxies means that the input can change which proxies
	// enforce which policies.
	ImpactEnforcingProxies
	// ImpactUnknown means that the input is applied but not available, such as
	// a remote base. It may contain policies.
	ImpactUnknown
	// ImpactPolicy means that the input defines or modifies a policy.
	ImpactPolicy
)

// A Skipped describes relevant input that could not be evaluated, such as a
// policy in a Helm template. A caller that sets [Options.SkipUnreadable] must
// report it.
type Skipped struct {
	File string `json:"file"`
	// Line starts at 1. It is 0 if the whole file was skipped.
	Line int `json:"line,omitempty"`
	// Reason completes a sentence whose subject is the file.
	Reason string `json:"reason"`
	Impact Impact `json:"-"`
	// LeftOut is true for a file that nothing in the input deploys.
	LeftOut bool `json:"-"`
	// Broken is true for input that has an error, so that no tool can deploy it.
	Broken bool `json:"-"`
	// Cause, if not empty, is equal for entries that the same problem keeps from being
	// evaluated, although their steps differ.
	Cause string `json:"-"`
	// Digest changes whenever the skipped text changes or, if it concerns the mesh, a
	// value that would be substituted into it. It does not depend on the file's path.
	Digest [sha256.Size]byte `json:"-"`

	// skippedPolicies has one entry per skipped policy. If it is empty, the
	// policies can apply to any target.
	skippedPolicies []templatedPolicySummary
	// mayDefine lists the Services, Gateways and Namespaces that the skipped
	// input may define.
	mayDefine []istio.Object
	evidence  evidence
	// context holds the namespaces and the values of variables that apply to evidence.
	context    string
	unresolved []variable
}

// ConcernsMesh reports whether the input mentions a policy kind or an Istio label, or
// configures or deploys local files that do.
func (sk *Skipped) ConcernsMesh() bool { return sk.evidence != nil }

// MeshDigest is like Digest for the part of the input that concerns the mesh. It does
// not cover container settings and versions. Call it only if [Skipped.ConcernsMesh] is true.
func (sk *Skipped) MeshDigest() [sha256.Size]byte {
	return sha256.Sum256(append([]byte(sk.context), sk.evidence()...))
}

// IsHelmChart reports whether Helm must render the input.
func (sk *Skipped) IsHelmChart() bool { return strings.Contains(sk.Step(), helmCommand) }

// helmCommand is part of each step that renders a chart.
const helmCommand = "helm template"

// MayAffect reports whether sk may affect one of targets, or any policy if none is given.
func (s *Set) MayAffect(sk *Skipped, targets ...istio.Object) bool {
	if len(targets) == 0 {
		return sk.Impact >= ImpactUnknown
	}
	return slices.ContainsFunc(targets, func(o istio.Object) bool { return s.MayAffectTarget(sk, o) })
}

// A variable is a ${...} placeholder in the files of a deployment. The deployment
// is empty for one that a ConfigMap may set anywhere.
type variable struct{ deployment, name string }

// Step returns the part of sk.Reason that says what to do. Entries with the same
// step have the same cause, as the templates of one chart do.
func (sk *Skipped) Step() string {
	_, step, _ := strings.Cut(sk.Reason, "; ")
	return cmp.Or(step, sk.Location().String())
}

// A templatedPolicySummary holds the namespace, action and target Services of a
// policy that was skipped because it contains template placeholders. A field is
// empty if its value is not a literal and is therefore unknown.
type templatedPolicySummary struct {
	namespace, action  string
	targetServiceNames []string
}

// Location returns the location of the skipped input.
func (sk *Skipped) Location() SourceLocation {
	return SourceLocation{File: sk.File, Line: sk.Line}
}

// OnlyRestricts reports whether skipped, a manifest that could not be loaded,
// is known to contain only DENY and CUSTOM policies. Such a manifest could
// cause more requests to be denied, but could not cause any to be allowed.
func (sk *Skipped) OnlyRestricts() bool {
	return len(sk.skippedPolicies) > 0 &&
		!slices.ContainsFunc(sk.skippedPolicies, func(s templatedPolicySummary) bool {
			return s.action != "DENY" && s.action != "CUSTOM"
		})
}

// CannotPatchLoadedPolicies reports whether skipped, a manifest that could not
// be loaded, is known to contain only complete policies. It returns false if
// skipped may contain patches, which could change the policies that were
// loaded.
func (sk *Skipped) CannotPatchLoadedPolicies() bool {
	return len(sk.skippedPolicies) > 0 &&
		!slices.ContainsFunc(sk.skippedPolicies, func(s templatedPolicySummary) bool { return s.action == "" })
}

// MayAffectTarget reports whether skipped, a manifest that could not be
// evaluated, could change an authorization decision for the given target. If
// given, waypoint names a waypoint to consider in addition to the one that the
// target's labels select.
func (s *Set) MayAffectTarget(skipped *Skipped, target istio.Object, waypoint ...istio.Object) bool {
	if skipped.Impact < ImpactUnknown {
		return slices.ContainsFunc(skipped.mayDefine, func(o istio.Object) bool {
			if o.Kind == "Namespace" {
				return o.Name == target.Namespace && !s.resources.hasNamespace(o.Name)
			}
			return o.Kind == target.Kind && o.Name == target.Name &&
				s.Service(target) == nil && s.GatewayByName(target.Namespace, target.Name) == nil
		})
	}
	namespaces := []string{"", target.Namespace, s.RootNamespace()}
	for _, w := range waypoint {
		namespaces = append(namespaces, w.Namespace)
	}
	inherited, _ := s.NamespaceWaypoint(target.Namespace)
	for _, w := range []*istio.Object{s.waypointConfiguredForService(target), inherited} {
		if w != nil {
			namespaces = append(namespaces, w.Namespace)
		}
	}
	return len(skipped.skippedPolicies) == 0 ||
		slices.ContainsFunc(skipped.skippedPolicies, func(scope templatedPolicySummary) bool {
			return scope.action != "AUDIT" && slices.Contains(namespaces, scope.namespace) &&
				(scope.targetServiceNames == nil || slices.Contains(scope.targetServiceNames, target.Name))
		})
}

// MayAffectNamespace reports whether skipped could change a decision for any
// destination in namespace.
func (s *Set) MayAffectNamespace(skipped *Skipped, namespace string) bool {
	if skipped.Impact >= ImpactUnknown {
		return len(skipped.skippedPolicies) == 0 ||
			slices.ContainsFunc(skipped.skippedPolicies, func(p templatedPolicySummary) bool {
				return slices.Contains([]string{"", namespace, s.RootNamespace()}, p.namespace)
			})
	}
	return slices.ContainsFunc(append(s.Targets(), istio.Object{Namespace: namespace}), func(o istio.Object) bool {
		return o.Namespace == namespace && s.MayAffectTarget(skipped, o)
	})
}

// InvalidObjectIn returns the first error of [Set.InvalidObjects] whose object
// is in namespace, or nil if there is none.
func (s *Set) InvalidObjectIn(namespace string) error {
	for _, e := range s.InvalidObjects {
		for o, own := range s.resources.objectErrors {
			if own == e && (o.Namespace == namespace || (o.Kind == "Namespace" && o.Name == namespace)) {
				return e
			}
		}
	}
	return nil
}

// untemplated returns text, or "" if text contains an unexpanded template
// variable such as ${NAMESPACE} or {{ .Values.namespace }}.
func untemplated(text string) string {
	if placeholderPattern().MatchString(text) {
		return ""
	}
	return text
}

// summarizeTemplatedPolicy returns what the policy n says without placeholders.
func summarizeTemplatedPolicy(n *documentNode) templatedPolicySummary {
	scope := templatedPolicySummary{
		namespace: untemplated(n.memberValue("metadata").stringField("namespace")),
		action:    "ALLOW",
	}
	spec := n.memberValue("spec")
	if action := untemplated(spec.stringField("action")); action != "" {
		scope.action = action
	}
	// It can remove the identity that a DENY matches.
	if n.stringField("kind") == "PeerAuthentication" {
		scope.action = ""
	}
	refs := spec.memberValue("targetRefs").elements()
	if ref := spec.memberValue("targetRef"); ref != nil && len(refs) == 0 {
		refs = []*documentNode{ref}
	}
	for _, ref := range refs {
		name, kind := untemplated(ref.stringField("name")), ref.stringField("kind")
		if name == "" || (kind != "Service" && kind != "ServiceEntry") {
			scope.targetServiceNames = nil
			break
		}
		scope.targetServiceNames = append(scope.targetServiceNames, name)
	}
	return scope
}

var (
	variableNamePattern = lazyregexp.New(`\$\{(\w+)`)
	// securityKindPattern matches the kinds of security.istio.io in unparsed
	// text.
	securityKindPattern = lazyregexp.New(`\bkind *\W{1,5}(AuthorizationPolicy|(Request|Peer)Authentication)\b`)
	// enforcingProxySettingsPattern matches the settings that select which
	// proxies enforce policies.
	enforcingProxySettingsPattern = lazyregexp.New(
		`istio\.io/(use-waypoint|dataplane-mode|ingress-use-waypoint|waypoint-for)|istio-waypoint|istio-injection`)
	nameFieldPattern = lazyregexp.New(`\bname"?: *["']?([\w.-]+)`)
)

// textDefinesIstioPolicies reports whether unparsed text defines Istio
// policies. It excludes Linkerd's kind of the same name, and Istio's CRDs,
// which also mention the kinds.
func textDefinesIstioPolicies(text []byte) bool {
	contains := func(s string) bool { return bytes.Contains(text, []byte(s)) }
	return (contains("AuthorizationPolicy") || contains("Authentication")) &&
		securityKindPattern().Match(text) && !contains("kind: CustomResourceDefinition") &&
		(contains("security.istio.io") || !contains("linkerd.io"))
}

// addSkipped adds an entry, whose content is text, to Set.SkippedInputs.
func (r *manifestReader) addSkipped(skipped Skipped, text []byte, e evidence) {
	r.set.SkippedInputs = append(r.set.SkippedInputs, skipped.with(r.placement, text, e))
}

// addOpaque is like addSkipped for Set.OpaqueInputs.
func (r *manifestReader) addOpaque(skipped Skipped, text []byte, e evidence) {
	if r.options.SkipUnreadable {
		r.set.OpaqueInputs = append(r.set.OpaqueInputs, skipped.with(r.placement, text, e))
	}
}

func (sk *Skipped) with(at placement, text []byte, e evidence) Skipped {
	sk.context += " " + at.override + " " + at.fallback
	sk.Digest = sha256.Sum256(text)
	sk.evidence = e
	if e != nil && !isScript(sk.File) { // A script's variables are not those of Flux.
		for _, m := range variableNamePattern().FindAllSubmatch(text, -1) {
			sk.unresolved = append(sk.unresolved, variable{"", string(m[1])}, variable{at.deployment, string(m[1])})
		}
	}
	return *sk
}

// skipFile omits a file that cannot be parsed, and records it as skipped input
// if it looks relevant.
func (r *manifestReader) skipFile(file string, text []byte, reason string) {
	r.addNonManifest(SourceLocation{File: file}, "file", reason)
	skipped := Skipped{File: file, Reason: reason, Broken: reason == skipReasonInvalidYAML}
	evidence := r.meshFiles.evidenceInFile(file, text)
	switch {
	case textDefinesIstioPolicies(text):
		evidence = exactly(text) // A selector may have a label such as "tag".
		skipped.Impact = ImpactPolicy
		skipped.skippedPolicies = summarizeTemplate(text, r.placement.override)
		if skipped.skippedPolicies == nil && !bytes.Contains(text, []byte("overlay/")) &&
			!bytes.Contains(text, []byte("PeerAuth")) {
			// It adds policies, but modifies none.
			skipped.skippedPolicies = []templatedPolicySummary{{action: "ALLOW"}}
		}
	case evidence != nil && enforcingProxySettingsPattern().Match(text):
		skipped.Impact = ImpactEnforcingProxies
		skipped.mayDefine = guessObjects(text)
	case skipped.Broken && guessObjects(text) != nil:
		skipped.mayDefine = guessObjects(text)
	default:
		if skipped.Broken && meshConfigKeyPattern().Match(text) {
			r.set.BrokenMeshConfigs = append(r.set.BrokenMeshConfigs, file)
		}
		r.addOpaque(skipped, text, evidence)
		return
	}
	r.addSkipped(skipped, text, evidence)
}

// meshConfigKeyPattern matches the top-level keys of a MeshConfig that policies depend on.
var meshConfigKeyPattern = lazyregexp.New(
	`(?m)^(\{ *|[{ \t]*")?(meshConfig|trustDomain(Aliases)?|rootNamespace|pathNormalization|extensionProviders|defaultConfig)\b`)

// guessObjects returns the kinds and names of the Services, ServiceEntries,
// Gateways and Namespaces in a manifest that could not be parsed. It searches
// the raw text with regular expressions, so the result is only an estimate.
func guessObjects(text []byte) []istio.Object {
	var objects []istio.Object
	documents, _ := SplitDocuments(text)
	for _, d := range documents {
		kind := kindLinePattern().FindSubmatch(d)
		_, metadata, _ := bytes.Cut(d, []byte("metadata"))
		name := nameFieldPattern().FindSubmatch(metadata)
		if kind != nil && name != nil &&
			slices.Contains([]string{"Service", "ServiceEntry", "Gateway", "Namespace"}, string(kind[1])) {
			objects = append(objects, istio.Object{Kind: string(kind[1]), Name: string(name[1])})
		}
	}
	return objects
}

// skipTemplatedPolicy adds the policy o to Set.SkippedInputs instead of
// evaluating it, because it contains an unresolved template placeholder.
func (r *manifestReader) skipTemplatedPolicy(o *kubeObject, problem string) {
	r.addNonManifest(o.location, o.String(), problem)
	at := r.objectOriginOf(o).FieldLocation("")
	problem, _, _ = strings.Cut(problem, "; ")
	text := o.root.toJSON()
	step := r.substituteStep(at.File, text)
	if strings.Contains(problem, "{{") {
		_, step, _ = strings.Cut(r.templateReason(at.File), "; ")
	}
	r.addSkipped(Skipped{
		File:            at.File,
		Line:            at.Line,
		Impact:          ImpactPolicy,
		skippedPolicies: []templatedPolicySummary{summarizeTemplatedPolicy(o.root)},
		Reason:          fmt.Sprintf("has %s, in which %s; %s", o, problem, step),
	}, text, exactly(text))
}

// rememberFluxVariableValues remembers values that Flux may substitute for the
// placeholders in a deployment, or in all of them if deployment is "".
func (r *manifestReader) rememberFluxVariableValues(deployment string, values *documentNode) {
	for name, value := range stringMap(values) {
		r.variables[variable{deployment, name}] = append(r.variables[variable{deployment, name}], value)
	}
}

// finishSkipped sorts Set.SkippedInputs by impact, highest first. It also mixes the
// values of variables into the digests, so that changing a variable counts as
// changing the input that uses it.
func (r *manifestReader) finishSkipped() {
	slices.SortStableFunc(r.set.SkippedInputs, func(a, b Skipped) int {
		return cmp.Compare(b.Impact, a.Impact)
	})
	for _, list := range [][]Skipped{r.set.SkippedInputs, r.set.OpaqueInputs} {
		for i := range list {
			k := &list[i]
			for _, v := range k.unresolved {
				k.context += "\n" + strings.Join(r.variables[v], "\x00")
			}
			k.Digest = sha256.Sum256(append(k.Digest[:], k.context...))
		}
	}
}
