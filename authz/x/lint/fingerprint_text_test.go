package lint_test

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/lint"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// CI systems store hashes of the texts in this file, so do not update them.

func TestFingerprintsOfSkippedInput(t *testing.T) {
	chart := t.TempDir()
	testutil.WriteFile(t, filepath.Join(chart, "Chart.yaml"), "name: shop")
	template := func(file, problem string, r manifest.Rendering) manifest.Skipped {
		return manifest.Skipped{File: file, Reason: problem + "; render it", Rendering: r}
	}
	deployer := func(file, path, object string) manifest.Skipped {
		r := manifest.Rendering{Path: path, File: file, Deployer: []byte(object), Step: "%s"}
		return template(file, "deploys", r)
	}
	flux := func(file, namespace, spec string) manifest.Skipped {
		return deployer(file, "apps", `{"metadata": {"name": "k", "namespace": "`+namespace+`"}, "spec": {`+spec+"}}")
	}
	argo := func(path, namespace, spec string) manifest.Skipped {
		metadata := `"metadata": {"name": "a", "namespace": "` + namespace + `"}`
		return deployer("a.yaml", path, `{"kind": "Application", `+metadata+`, "spec": {`+spec+"}}")
	}
	const (
		helm   = "is a Helm template; pass the output of `helm template "
		values = "` (with your release's name and values)"
		output = "deploys; the output of `"
		build  = "flux build kustomization k --path apps --kustomization-file "
		argocd = output + "argocd app manifests "
		remote = "` (which uses the Application and the revision on your Argo CD server, not these files)"
		local  = "` (which uses the Application on your Argo CD server, " +
			"and writes any kustomize options into your kustomization; undo that edit)"
	)
	for _, c := range []struct {
		skipped manifest.Skipped
		want    string
	}{
		{template("p.j2", "is a patch", manifest.Rendering{Step: "%s"}), "is a patch; render it"},
		{template("p.yml", "is a Helm template", manifest.Rendering{Path: chart}), "is a template; render it"},
		{
			template("p.j2", "is a template", manifest.Rendering{Step: "pass %s, not %s"}),
			"has policies but is not a .yaml, .yml or .json file; pass its rendered manifests, not %s",
		},
		{
			template("p.yaml", "is part of a Helm chart", manifest.Rendering{Path: chart, Step: "pass %s"}),
			helm + query.ShellPath(chart) + values,
		},
		{
			template("c.tgz", "is a Helm template", manifest.Rendering{Path: "c", Namespace: "n", Step: "pass %s"}),
			helm + "c -n n" + values,
		},
		{flux("k.yaml", "flux-system", ""), output + build + "k.yaml --dry-run`"},
		{
			flux("d (kustomize output)", "n", ""),
			output + "kubectl kustomize d | " + build + "/dev/stdin --dry-run -n n`",
		},
		{
			flux("k.yaml", "n", `"postBuild": {"substituteFrom": [{}]}`),
			output + build + "k.yaml -n n` (which needs the Kustomization and its variables in your cluster)",
		},
		{argo("", "argocd", ""), argocd + "a" + remote},
		{argo("/r/x", "n", `"sources": [{}, {}]`), argocd + "n/a" + remote},
		{argo("/r/x", "", `"sources": [{"path": "x"}]`), argocd + "a --local /r/x --local-repo-root /r" + local},
		{argo("/x", "", `"source": {"path": "x"}`), argocd + "a --local /x --local-repo-root /" + local},
	} {
		set := testutil.Must(manifest.Read(nil, manifest.Options{}))
		for _, impact := range []manifest.Impact{manifest.ImpactNone, manifest.ImpactUnknown, manifest.ImpactPolicy} {
			c.skipped.Impact = impact
			set.SkippedInputs = append(set.SkippedInputs, c.skipped)
		}
		found := lint.Check(set, lint.Options{})
		if len(found) != 2 || found[0].Severity != lint.Info || lint.CountErrorsAndWarnings(found) != 1 {
			t.Fatalf("findings = %v, want a note and an error", found)
		}
		if got, want := found[0].FingerprintText, "the file "+c.want; got != want {
			t.Errorf("FingerprintText = %q, want %q", got, want)
		}
		if found := lint.Check(set, lint.Options{DisabledRules: []string{lint.SkippedInputRuleID}}); len(found) > 0 {
			t.Errorf("findings of a disabled rule = %v, want none", found)
		}
	}
}

func TestFingerprintsOfPitfalls(t *testing.T) {
	for spec, want := range map[string]string{
		deniesPOST: "",
		"selector: {}": "In ambient mode, an empty selector ({}) matches no pods, " +
			"so ztunnel does not enforce this policy. (With sidecars, it matches all pods.)",
		rules(from("trustDomains: [a]")): "ztunnel does not support trustDomains. Removing that field leaves " +
			"part of the rule empty, and an empty part never matches. The rule therefore matches no connections.",
		rules(from("trustDomains: [a], namespaces: [web]")): "ztunnel does not support trustDomains, " +
			"so istiod removes that field and the rule matches identities from any trust domain.",
	} {
		found := lintManifest(t, "in.yaml", ambient+pod+shopPolicy("p", spec))
		found = findingsOf(found, istio.TrapIDs()...)
		i := slices.IndexFunc(found, func(f lint.Finding) bool { return f.Severity == lint.Warning })
		if i < 0 || found[i].FingerprintText != want {
			t.Errorf("%s: findings = %#v, want a warning with the FingerprintText %q", spec, found, want)
		}
	}
}
