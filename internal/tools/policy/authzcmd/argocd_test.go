package authzcmd

import "testing"

// TestArgoCDDirectoryOptions verifies that an Application selects the same files
// as in Argo CD 3.4. A kustomization that it does not reach counts as applied in
// another way.
func TestArgoCDDirectoryOptions(t *testing.T) {
	deny := policyYAML("deny", cartSelector+denyAdminSpec)
	repository := func(directory string, files map[string]string) map[string]string {
		return mergeFiles(files, map[string]string{
			"app.yaml":   argoApplication("path: k8s, directory: {" + directory + "}"),
			"k8s/m.yaml": sidecarMesh(),
		})
	}
	unlisted := map[string]string{"k8s/p.yaml": deny, "k8s/kustomization.yaml": "resources: [m.yaml]"}
	listed := map[string]string{"k8s/p.yaml": deny, "k8s/kustomization.yaml": "resources: [m.yaml, p.yaml]"}
	nested := map[string]string{"k8s/d/p.yaml": deny, "k8s/d/kustomization.yaml": "namespace: other\nresources: [p.yaml]"}
	subdirectory := map[string]string{"k8s/d/p.yaml": deny, "k8s/d/kustomization.yaml": "resources: [p.yaml]"}
	hidden := map[string]string{"k8s/.p.yaml": deny, "k8s/kustomization.yaml": "resources: [m.yaml]"}
	hiddenDirectory := oneFile("k8s/.d/p.yaml", deny)
	second := mergeFiles(hiddenDirectory, oneFile("second.yaml", argoApplication("path: k8s")))
	inner := map[string]string{"k8s/s/.d/p.yaml": deny, "inner.yaml": argoApplication("path: k8s/s")}
	chart := map[string]string{"k8s/Chart.yaml": "name: c", "k8s/templates/p.yaml": deny}
	loose := oneFile("k8s/p.yaml", deny)
	const check = "check ." + checkAdmin
	runCommandCases(t, []commandCase{
		{"no option builds the kustomization", repository("recurse: false", unlisted), check, exitOK, "ALLOW"},
		{"recurse applies an unlisted file", repository("recurse: true", unlisted), check, exitDenied, "DENY"},
		{"include applies an unlisted file", repository("include: '*.yaml'", unlisted), check, exitDenied, "DENY"},
		{"exclude applies an unlisted file", repository("exclude: x.yaml", unlisted), check, exitDenied, "DENY"},
		{"exclude removes a listed file", repository("exclude: p.yaml", listed), check, exitOK, "ALLOW"},
		{"nested kustomization is not built", repository("recurse: true", nested), check, exitDenied, "DENY"},
		{"hidden file is applied", repository("recurse: true", hidden), check, exitDenied, "DENY"},
		{"comma in braces", repository("exclude: '{x,{p,q}.yaml}'", loose), check, exitOK, "ALLOW"},
		{"comma outside braces", repository("exclude: 'x.yaml,p.yaml'", loose), check, exitDenied, "DENY"},
		{"adding an option changes the files",
			commit(repository("", unlisted), repository("recurse: true", unlisted)), "diff a b", exitDenied, "ALLOWED -> DENIED"},
		{"recursion stops above a kustomization", commit(repository("recurse: true", subdirectory), repository("", subdirectory)),
			"diff a b", exitDenied, "DENIED -> ALLOWED"},
		{"Application is deleted", commit(repository("recurse: true", listed), oneFile("app.yaml", "")),
			"diff a b", exitDenied, "Service/shop/cart was removed"},
		{"overlay that the Application does not select", repository("recurse: true, include: m.yaml", subdirectory),
			check, exitDenied, "DENY"},
		{"README does not select an overlay", repository("recurse: true, exclude: 'd/*.yaml'",
			mergeFiles(subdirectory, oneFile("k8s/d/README.md", "An overlay.\n"))), check, exitDenied, "DENY"},
		{"second Application reaches a hidden policy", commit(repository("", second), oneFile("second.yaml",
			argoApplication("path: k8s, directory: {recurse: true}"))), "diff a b", exitDenied, "shop/deny was added"},
		{"outer Application reaches a hidden policy", commit(repository("", inner), repository("recurse: true", inner)),
			"diff a b", exitDenied, "shop/deny was added"},
		{"overlay is excluded", commit(repository("recurse: true", subdirectory),
			repository("recurse: true, exclude: 'd/*'", subdirectory)), "diff a b", exitDenied, "DENIED -> ALLOWED"},
		{"recursion reaches a hidden policy", commit(repository("", hiddenDirectory),
			repository("recurse: true", hiddenDirectory)), "diff a b", exitDenied, "shop/deny was added"},
		{"chart is no longer rendered", commit(repository("", chart), repository("exclude: x.yaml", chart)),
			"diff a b", exitDenied, "DENIED -> ALLOWED"},
		{"ignored kustomization changes",
			commit(repository("recurse: true", unlisted), listed), "diff a b", exitError, "is not built by Argo CD"},
	})
}

func TestMeshConfigInArgoCDValues(t *testing.T) {
	const (
		merging = "meshConfig: {pathNormalization: {normalization: MERGE_SLASHES}}"
		values  = "helm: {values: '" + merging + "'}"
		check   = "check . --for shop/cart --source web/front --path //admin"
	)
	with := func(spec string) map[string]string {
		return filesFromManifests(sidecarMesh(), policyYAML("deny", cartSelector+denyAdminSpec),
			objectYAML("argoproj.io/v1alpha1", "Application", "mesh", "", spec))
	}
	normalization := func(mode string) string {
		return "parameters: [{name: meshConfig.pathNormalization.normalization, value: " + mode + "}]"
	}
	runCommandCases(t, []commandCase{
		{"values", with("source: {chart: istiod, " + values + "}"), check, exitDenied, "DENY"},
		{"sources", with("sources: [{chart: base}, {chart: istiod, " + values + "}]"), check, exitDenied, "DENY"},
		{"valuesObject in sources", with("sources: [{chart: istiod, helm: {valuesObject: {" + merging + "}}}]"), check, exitDenied, "DENY"},
		{"valuesObject takes precedence", with("source: {chart: istiod, helm: {valuesObject: {a: b}, values: '" + merging + "'}}"), check, exitOK, "ALLOW"},
		{"parameters", with("source: {chart: istiod, helm: {" + normalization("MERGE_SLASHES") + "}}"), check, exitDenied, "DENY"},
		{"parameters take precedence", with("source: {chart: istiod, helm: {" + normalization("BASE") + ", values: '" + merging + "'}}"),
			check, exitOK, "ALLOW"},
		{"identities in parameters", filesFromManifests(sidecarMesh(),
			policyYAML("deny", cartSelector+", action: DENY, rules: [{from: [{source: {principals: [old.org/ns/web/sa/front]}}]}]"),
			objectYAML("argoproj.io/v1alpha1", "Application", "mesh", "", "source: {chart: istiod, helm: {parameters: ["+
				"{name: meshConfig.trustDomain, value: new.org}, {name: 'meshConfig.trustDomainAliases[0]', value: old.org}]}}")),
			check, exitDenied, "DENY"},
		{"another chart", with("sources: [{chart: istiod}, {chart: ztunnel, " + values + "}]"), check, exitOK, "ALLOW"},
	})
}

func TestInlineValuesArePartOfMeshConfig(t *testing.T) {
	const (
		check   = "check . --for shop/cart --source web/front"
		logging = "values: 'meshConfig: {accessLogFile: /dev/stdout}'"
		other   = "values: 'meshConfig: {extensionProviders: [{name: other, envoyExtAuthzGrpc: {service: a.b.c, port: 1}}]}'"
		inFile  = "valueFiles: [$values/istiod.yaml], "
	)
	with := func(helm, valuesFile string) map[string]string {
		files := filesFromManifests(sidecarMesh(), policyYAML("sso", cartSelector+", action: CUSTOM, provider: {name: sso}, rules: [{}]"),
			objectYAML("argoproj.io/v1alpha1", "Application", "mesh", "", "source: {chart: istiod, helm: {"+helm+"}}"))
		if valuesFile != "" {
			files["istiod.yaml"] = "meshConfig: {" + valuesFile + "}"
		}
		return files
	}
	const asksProvider = `extension provider "sso" makes the final decision`
	inParameters := "parameters: [{name: 'meshConfig.extensionProviders[1].name', value: sso}], "
	provider := "extensionProviders: [{name: sso, envoyExtAuthzGrpc: {service: a.b.c, port: 1}}]"
	runCommandCases(t, []commandCase{
		{"parameters", with(inParameters+logging, ""), check, exitOK, asksProvider},
		{"parameters extend the list", with(inParameters+other, ""), check, exitOK, asksProvider},
		{"lint with parameters", with(inParameters+other, ""), "lint .", exitOK, "!is not defined"},
		{"file in another repository", with(inFile+logging, ""), check, exitOK, asksProvider},
		{"file in the input", with(inFile+logging, provider), check, exitOK, asksProvider},
		{"no other source", with(logging, ""), check, exitDenied, "missing or invalid"},
		{"inline list replaces the file's", with(inFile+other, ""), check, exitDenied, "missing or invalid"},
	})
}
