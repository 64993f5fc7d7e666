package authzcmd

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A generatedRepository spreads a mesh over directories that are deployed in
// different ways. It knows what it deploys without asking the loader.
type generatedRepository struct {
	parts []repositoryPart
	// These settings must not affect any decision.
	image, readme, config string
}

// A repositoryPart is a directory with one policy.
type repositoryPart struct {
	layout string
	path   string // that the policy denies
	// The remaining fields turn the policy off or replace its path, in a file other
	// than the policy's own.
	off, patched bool
}

var repositoryLayouts = []string{
	"loose", "listed", "commented", "overlay", "shared", "component", "flux", "flux object", "argo", "argo object",
	"argo recurse", "argo glob", "app of apps", "chart", "beside",
}

func denyPathYAML(name, path string) string {
	return policyYAML(name, cartSelector+", action: DENY, rules: [{to: [{operation: {paths: ["+path+"]}}]}]")
}

// stream returns what r deploys.
func (r *generatedRepository) stream() string {
	text := sidecarMesh() + denyPathYAML("always", "/always")
	for i, p := range r.parts {
		if p.patched {
			p.path = "/patched"
		}
		if !p.off {
			text += denyPathYAML(fmt.Sprint("p", i), p.path)
		}
	}
	return text
}

func (r *generatedRepository) files() map[string]string {
	files := map[string]string{
		"README.md":               r.readme + denyPathYAML("example", "/"+r.readme),
		"mesh/m.yaml":             sidecarMesh() + denyPathYAML("always", "/always"),
		"mesh/c.yaml":             "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata: {a: " + r.config + "}\n",
		"mesh/kustomization.yaml": "resources: [m.yaml, c.yaml]\nimages: [{name: app, newTag: " + r.image + "}]\n",
		"release.yaml":            helmRelease("1.0.0", "image: {tag: "+r.image+"}"),
	}
	for i, p := range r.parts {
		for name, text := range p.files(fmt.Sprint("p", i), r.image) {
			files[fmt.Sprint("p", i, "/", name)] = text
		}
	}
	return files
}

// files returns the files of p, whose policy and directory are both called name.
func (p repositoryPart) files(name, image string) map[string]string {
	choose := func(is bool, yes, no string) string { return map[bool]string{true: yes, false: no}[is] }
	const other = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: other}\n"
	policy := denyPathYAML(name, p.path)
	patches := choose(p.patched, "patches: [{target: {kind: AuthorizationPolicy}, "+
		"patch: '- {op: replace, path: /spec/rules/0/to/0/operation/paths, value: [/patched]}'}]", "patches: []")
	argo := func(source string) string { return argoApplication("path: " + name + "/" + source) }
	files := map[string]string{"base/p.yaml": policy, "base/kustomization.yaml": "resources: [p.yaml]"}
	add := func(more map[string]string) map[string]string { return mergeFiles(files, more) }
	switch p.layout {
	case "loose":
		return oneFile("p.yaml", choose(p.off, other, policy))
	case "listed":
		return add(map[string]string{
			"base/c.yaml": other, "base/kustomization.yaml": choose(p.off, "resources: [c.yaml]", "resources: [c.yaml, p.yaml]"),
		})
	case "commented":
		return add(map[string]string{
			"c.yaml": other, "kustomization.yaml": "resources:\n- c.yaml\n" + choose(p.off, "# ", "") + "- base\n",
		})
	case "overlay":
		return add(oneFile("prod/kustomization.yaml", "resources: [../base]\n"+patches))
	case "shared":
		return add(map[string]string{
			"prod/c.yaml": other, "prod/kustomization.yaml": choose(p.off, "resources: [c.yaml]", "resources: [c.yaml, ../base]"),
		})
	case "component":
		return add(map[string]string{
			"base/kustomization.yaml": "apiVersion: kustomize.config.k8s.io/v1alpha1\nkind: Component\nresources: [p.yaml]",
			"prod/c.yaml":             other,
			"prod/kustomization.yaml": "resources: [c.yaml]\n" + choose(p.off, "", "components: [../base]"),
		})
	case "flux":
		return add(oneFile("ks.yaml", fluxKustomization("path: ./"+name+"/base, "+patches)))
	case "flux object":
		return add(map[string]string{
			"cluster/c.yaml": other, "cluster/ks.yaml": fluxKustomization("path: ./" + name + "/base"),
			"cluster/kustomization.yaml": choose(p.off, "resources: [c.yaml]", "resources: [c.yaml, ks.yaml]"),
		})
	case "argo":
		return add(oneFile("app.yaml", argo("base, kustomize: {images: ['app:"+image+"'], "+patches+"}")))
	case "argo object":
		return add(oneFile("app.yaml", choose(p.off, other, argo("base"))))
	case "argo recurse":
		return map[string]string{
			"k8s/c.yaml": other, "k8s/istio/p.yaml": policy,
			"app.yaml": argo("k8s, directory: {recurse: " + strconv.FormatBool(!p.off) + "}"),
		}
	case "argo glob":
		return map[string]string{
			"k8s/c.yaml": other, "k8s/p.yaml": policy,
			"app.yaml": argo("k8s, directory: {include: '" + choose(p.off, "c", "*") + ".yaml'}"),
		}
	case "app of apps":
		return add(map[string]string{"apps/app.yaml": argo("base"), "root.yaml": choose(p.off, other, argo("apps"))})
	case "chart":
		return map[string]string{
			"chart/Chart.yaml": "apiVersion: v2\nname: c\nversion: 1.0.0\n", "chart/values.yaml": "image: " + image,
			"chart/templates/p.yaml": "{{- if .Values.policy }}\n" + policy + "{{- end }}\n",
			"app.yaml":               argo("chart, helm: {valuesObject: {policy: " + strconv.FormatBool(!p.off) + "}}"),
		}
	}
	// The policy is applied with kubectl, beside a kustomization.
	return map[string]string{
		"c.yaml": other, "kustomization.yaml": "namespace: shop\nresources: [c.yaml]", "istio/p.yaml": choose(p.off, other, policy),
	}
}

// edit changes one thing in r, and reports whether that changes a decision.
func (r *generatedRepository) edit(random *rand.Rand) bool {
	r.parts = slices.Clone(r.parts)
	p := &r.parts[0]
	n := random.IntN(9)
	switch {
	case n < 3:
		*[]*string{&r.image, &r.readme, &r.config}[n] = "v2"
		return false
	case n < 5 && !p.off && !p.patched:
		p.path += "-edited"
	case slices.Contains([]string{"overlay", "flux", "argo"}, p.layout):
		p.patched = !p.patched
	default:
		p.off = !p.off
	}
	return true
}

// TestGeneratedRepositories verifies that diff finds no change in a repository
// exactly if it finds none in the manifests that the repository deploys.
// GOWAYPOINT_REPOSITORIES sets the number of repositories.
func TestGeneratedRepositories(t *testing.T) {
	count, err := strconv.Atoi(os.Getenv("GOWAYPOINT_REPOSITORIES"))
	if err != nil {
		count = sampleSize(1, 3) * len(repositoryLayouts)
	}
	for seed := range count {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			before := generatedRepository{image: "v1", readme: "v1", config: "v1"}
			for i, layout := range []int{seed, random.IntN(1000), random.IntN(1000)} {
				before.parts = append(before.parts, repositoryPart{
					layout: repositoryLayouts[layout%len(repositoryLayouts)],
					path:   fmt.Sprint("/path", i),
				})
			}
			after := before
			changed := after.edit(random)
			if random.IntN(2) == 0 {
				before, after = after, before
			}
			t.Chdir(t.TempDir())
			for side, r := range map[string]*generatedRepository{"a": &before, "b": &after} {
				testutil.WriteFile(t, side+".yaml", r.stream())
				for name, text := range r.files() {
					testutil.WriteFile(t, side+"/"+name, text)
				}
			}
			if out, code := runForStdout(t, "diff", "a.yaml", "b.yaml"); (code == exitDenied) != changed {
				t.Fatalf("diff of the streams exited with %d, but changed = %t:\n%s", code, changed, out)
			}
			if out, code := runForStdout(t, "diff", "a", "b"); (code != exitOK) != changed {
				t.Errorf("diff exited with %d, but changed = %t:\n%s\nbefore: %+v\nafter: %+v\nfiles: %s", code, changed, out,
					before, after, strings.Join(slices.Sorted(maps.Keys(after.files())), " "))
			}
		})
	}
}
