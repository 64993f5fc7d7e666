package manifest

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// This file reports the fields and objects that are not evaluated.

// An unevaluatedSource is a file with fields that were not evaluated.
type unevaluatedSource struct {
	file      string
	namespace string // in which the fields apply; "" if it is unknown
	step      string // what to do about it
	cause     string // see Skipped.Cause
	broken    bool   // see Skipped.Broken
}

// An unevaluatedField is a part of an [unevaluatedSource].
type unevaluatedField struct {
	file    string // if it is not the source's
	line    int
	problem string // completes a sentence whose subject is the file
	impact  Impact
	// warn puts the field in Set.SkippedInputs even if it has no impact.
	warn bool
	// isChart is true if the field installs a Helm chart.
	isChart bool
	text    []byte
	// configures lists the local directories whose objects the field changes.
	configures []string
}

func (r *manifestReader) reportFields(s unevaluatedSource, fields []unevaluatedField) {
	for _, f := range fields {
		skipped := Skipped{
			File:    cmp.Or(f.file, s.file),
			Line:    f.line,
			Impact:  f.impact,
			Broken:  s.broken,
			Reason:  f.problem + "; " + s.step,
			Cause:   s.cause,
			context: s.namespace,
		}
		evidence := r.meshFiles.evidenceIn(s.file, f.text, f.configures...)
		if evidence != nil && f.isChart && f.impact == ImpactNone && !r.meshFiles.deploysMesh(s.file, f.text) {
			if values, problem := parseJSON(f.text); problem == nil {
				evidence = r.meshFiles.withoutUpdates(aroundMentions(values[0]).toJSON())
			}
		}
		if f.impact == ImpactNone && !f.warn {
			r.addOpaque(skipped, f.text, evidence)
			continue
		}
		// A policy in a chart's values may name another namespace.
		if !f.isChart || !embeddedPolicyPattern().Match(f.text) {
			skipped.skippedPolicies = []templatedPolicySummary{{namespace: untemplated(s.namespace)}}
		}
		r.addSkipped(skipped, f.text, evidence)
	}
}

// deployerAnnotations make kustomize, Flux or Argo CD leave an object out, or
// leave the cluster's version of it alone. Values are in lower case.
var deployerAnnotations = map[string][]string{
	"config.kubernetes.io/local-config":     {"true"},
	"kustomize.toolkit.fluxcd.io/reconcile": {"disabled"},
	"kustomize.toolkit.fluxcd.io/ssa":       {"ignore", "ifnotpresent"},
	"argocd.argoproj.io/hook":               {"skip", "syncfail", "predelete", "postdelete"},
}

// skipIfNotApplied reports whether n is a policy with an annotation that may keep
// its deployment from applying it. If so, it records n as skipped input.
func (r *manifestReader) skipIfNotApplied(at SourceLocation, n *documentNode) bool {
	annotations := n.memberValue("metadata").memberValue("annotations")
	if annotations == nil || r.placement.deployment == "" || !isSecurityKind(n.stringField("kind")) {
		return false
	}
	for _, m := range annotations.objectMembers {
		if slices.Contains(deployerAnnotations[m.name], strings.ToLower(m.value.scalarText)) {
			r.addSkipped(Skipped{
				File:   at.File,
				Line:   at.Line,
				Impact: ImpactPolicy,
				Reason: "has a policy that may not be applied, because of the annotation " + m.name +
					"; remove the annotation, or " + r.excludeStep(sourceFile(at.File)),
				skippedPolicies: []templatedPolicySummary{summarizeTemplatedPolicy(n)},
			}, n.toJSON(), exactly(n.toJSON()))
			return true
		}
	}
	return false
}

// recordIfOpaque reports the object n if it deploys or changes objects that are
// not in the input. The planner reports Flux Kustomizations and Argo CD
// Applications.
func (r *manifestReader) recordIfOpaque(at SourceLocation, n *documentNode, kind string) {
	if !r.options.SkipUnreadable || isPolicyKind(kind) || at.File == ClusterFile {
		return
	}
	group, _, _ := strings.Cut(n.stringField("apiVersion"), "/")
	spec, metadata := n.memberValue("spec"), n.memberValue("metadata")
	name := kind + " " + metadata.stringField("name")
	_, known := r.readers[kind]
	source := unevaluatedSource{file: at.File, step: r.reviewStep(sourceFile(at.File))}
	f := unevaluatedField{line: at.Line, problem: "has the " + name + ", which was not evaluated"}
	text := func() []byte { return pickMembers(n, "apiVersion", "spec").toJSON() }
	switch {
	case kind == "ConfigMap":
		data := stringMap(n.memberValue("data"))
		for _, key := range slices.Sorted(maps.Keys(data)) {
			if strings.Contains(key, "values") { // for a HelmRelease
				f.text = append(f.text, "\n---\n"+data[key]...)
			}
		}
		f.problem = "has Helm values in a ConfigMap"
		if chart := r.meshFiles.chartFor(at.File, f.text); chart != "" {
			f.configures = []string{chart}
		}
	case kind == "HelmRelease" || (kind == "HelmChart" && group == "helm.cattle.io"):
		source.namespace = cmp.Or(spec.stringField("targetNamespace"), metadata.stringField("namespace"))
		f.problem = "installs the " + name + ", which was not rendered"
		f.isChart = true
		f.text = generatedSuffixPattern().ReplaceAll(text(), nil)
		f.impact = valuesImpact(f.text)
	case kind == "ApplicationSet" || kind == "ResourceSet":
		f.text = text()
		f.impact = valuesImpact(f.text)
	case kind == "GitRepository" || kind == "OCIRepository" || kind == "Bucket":
		f.text = pickMembers(spec, "url", "ref", "ignore", "include", "bucketName").toJSON()
		if kind == "GitRepository" { // Others often share their name with a chart.
			f.configures = r.meshFiles.dirsBySource[metadata.stringField("name")]
		}
	case kind == "Application" || kind == "Kustomization" || kind == "CustomResourceDefinition":
	case group+"/" == fluxAPIGroupPrefix || (group+"/" == argoAPIGroupPrefix && spec.memberValue("destination") != nil):
		f.problem = fmt.Sprintf("has the unknown kind %q", kind)
		f.impact = ImpactUnknown
		f.text = text()
		source.broken = true
	case known || mesh.IsMeshGroup(group):
		// The object is evaluated, but the values of its variables decide what it means.
		if !n.isLiteral() {
			f.problem = "has the " + name + ", whose placeholders were not resolved"
			f.text = bytes.Join(meshVariablePattern().FindAll(n.toJSON(), -1), nil)
		}
	case spec.valueAtPath("template.spec.containers") != nil || meshMentions(text()) != nil:
		f.text = text() // such as an Argo Rollout, or a Kyverno policy that labels namespaces
	}
	if source.broken {
		source.step = "fix it, or " + r.excludeStep(sourceFile(at.File))
	} else if f.impact != ImpactNone {
		source.step = r.renderStep("", sourceFile(at.File))
	}
	if len(f.text) > 0 {
		r.reportFields(source, []unevaluatedField{f})
	}
}

var (
	// meshVariablePattern matches an Istio label that has a variable, or an Istio object
	// up to its last variable.
	meshVariablePattern = lazyregexp.New(`istio[\w./-]*":"[^"]*\$\{\w+|apiVersion":"\w+\.istio\.io.*\$\{\w+`)
	// generatedSuffixPattern matches the hash that kustomize appends to the name of
	// a generated ConfigMap.
	generatedSuffixPattern = lazyregexp.New(`-[245-9bcdfghkmt]{10}\b`)
	// policyValuesPattern matches the values by which charts offer policies.
	policyValuesPattern = lazyregexp.New(`(?i)\b(istio)?authorization_?polic(y|ies)\\?"?:`)
	// anyKindPattern captures the kinds that JSON or YAML text names.
	anyKindPattern = lazyregexp.New(`\bkind\W{1,5}(\w+)`)
	// deployerKindPattern matches the kinds that deploy a directory.
	deployerKindPattern = lazyregexp.New(`\bkind\W{1,5}(Application(Set)?|Kustomization|ResourceSet)\b`)
	workloadKindPattern = lazyregexp.New(`^(Deployment|StatefulSet|DaemonSet|ReplicaSet|Pod|Job|CronJob|Rollout)$`)
	// meshKindPattern matches the other kinds that can affect a decision.
	meshKindPattern = lazyregexp.New(`^(Namespace|Service|ServiceEntry|Gateway|\w+Route|VirtualService|DestinationRule|` +
		`Sidecar|EnvoyFilter|WasmPlugin|TrafficExtension|WorkloadEntry|BackendTLSPolicy|IstioOperator|Istio|` +
		`AuthorizationPolicy|(Peer|Request)Authentication|List)$`)
	// podSettingsPattern matches what a patch must mention to change how a
	// workload takes part in the mesh.
	podSettingsPattern = lazyregexp.New(`labels|serviceAccount|[pP]ort\b|ports|hostNetwork|istio|\$patch|/metadata/name`)
)

// valuesImpact judges the values of a chart.
func valuesImpact(text []byte) Impact {
	switch {
	case meshMentions(text) == nil:
	case embeddedPolicyPattern().Match(text) || securityKindPattern().Match(text):
		return ImpactPolicy
	case policyValuesPattern().Match(text):
		return ImpactUnknown
	}
	return ImpactNone
}

// patchImpact judges the text of a patch and of its target.
func patchImpact(text []byte) Impact {
	if securityKindPattern().Match(text) || enforcingProxySettingsPattern().Match(text) {
		return ImpactPolicy
	}
	kinds := anyKindPattern().FindAllSubmatch(text, -1)
	if kinds == nil || slices.ContainsFunc(kinds, func(m [][]byte) bool {
		return meshKindPattern().Match(m[1]) || bytes.HasSuffix(m[1], []byte("Transformer")) ||
			(workloadKindPattern().Match(m[1]) && podSettingsPattern().Match(text))
	}) {
		return ImpactUnknown
	}
	return ImpactNone
}
