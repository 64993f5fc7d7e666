package manifests

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// securityPolicyKeywordsRegexp matches text that may belong to an object that
// decides whether requests are allowed. It is used for files that cannot be
// parsed.
var securityPolicyKeywordsRegexp = lazyregexp.New(`(?i)(security|extensions)\.istio\.io|Authori[sz]ationPolicy|` +
	`RequestAuthentication|WasmPlugin|TrafficExtension|EnvoyFilter|` + requestBlockingFieldsPattern)

// requestBlockingFieldsPattern is a regular expression for the route fields
// that can keep a request from reaching its backends, such as directResponse.
const requestBlockingFieldsPattern = `\b(directResponse|abort|externalAuth|extensionRef)\b`

var requestBlockingFieldsRegexp = lazyregexp.New(requestBlockingFieldsPattern)

// looksLikePolicy reports whether r is a policy or an extension, including one
// with a misspelled kind or API group.
func looksLikePolicy(r *manifest.UndecodedResource) bool {
	return r.Kind != "PeerAuthentication" && securityPolicyKeywordsRegexp().MatchString(r.APIVersion+" "+r.Kind)
}

// resourceCanDenyRequests reports whether the Kubernetes resource r can deny
// requests, so that ignoring it could make the demo allow more requests.
func resourceCanDenyRequests(r *manifest.UndecodedResource) bool {
	switch r.Kind {
	case "VirtualService", "HTTPRoute", "GRPCRoute":
		return requestBlockingFieldsRegexp().Match(r.JSON())
	case "IstioOperator", "ConfigMap":
		return bytes.Contains(r.JSON(), []byte("pathNormalization"))
	}
	return looksLikePolicy(r)
}

var helmOrKustomizeFilePattern = lazyregexp.New(
	`^(?i)(chart|kustomization|(.*[-_.])?values([-_.].*)?)\.(ya?ml|json)$`)

// isToolFile reports whether f configures Helm or Kustomize and is not a
// manifest. resources and err are the result of parsing it.
func isToolFile(f *File, resources []*manifest.UndecodedResource, err error) bool {
	if !helmOrKustomizeFilePattern().MatchString(filepath.Base(f.Name)) || slices.ContainsFunc(resources,
		func(r *manifest.UndecodedResource) bool {
			return r.Kind != "" && r.Group() != "kustomize.config.k8s.io"
		}) {
		return false
	}
	// A broken policy is an error regardless of the name of its file.
	return err == nil || !policyKindLinePattern().Match(f.Data)
}

var policyKindLinePattern = lazyregexp.New(
	`(?m)^kind: *"?(AuthorizationPolicy|RequestAuthentication|WasmPlugin|TrafficExtension|EnvoyFilter)`)

func objectKey(r *manifest.UndecodedResource) string { return r.Group() + " " + r.String() }

// SubdirectoriesWithErrors returns the set of subdirectories that prevent files
// from loading cleanly. A subdirectory is in the set if loadErr, the error from
// loading files, mentions one of its files. It is also in the set if it defines
// an object that has a different definition elsewhere. loadErr may be nil.
func SubdirectoriesWithErrors(files []File, loadErr error) map[string]bool {
	faulty, message := map[string]bool{}, fmt.Sprint(loadErr)
	versions, places := map[string]map[string]bool{}, map[string][]string{}
	for _, f := range files {
		faulty[f.Subdir] = faulty[f.Subdir] || strings.Contains(message, f.Name+":")
		for _, r := range readValidResources([]File{f}) {
			if key := objectKey(r); r.Name != "" {
				if versions[key] == nil {
					versions[key] = map[string]bool{}
				}
				versions[key][string(r.JSON())] = true
				places[key] = append(places[key], f.Subdir)
			}
		}
	}
	for key, subdirectories := range places {
		for _, name := range subdirectories {
			faulty[name] = faulty[name] || len(versions[key]) > 1
		}
	}
	return faulty
}

// DropSubdirectories filters files by subdirectory. It removes each
// subdirectory for which the callback drop returns true, and returns the
// remaining files and the names of the removed subdirectories.
//
// To avoid silently losing access control, it never removes a subdirectory that
// may hold a policy or an extension that the top-level directory lacks. It
// returns an error if a remaining subdirectory defines a policy or an extension
// a second time.
func DropSubdirectories(files []File, drop func(name string) bool) (kept []File, dropped []string, err error) {
	inTop := map[string]bool{}
	for _, r := range readValidResources(slices.DeleteFunc(slices.Clone(files),
		func(f File) bool { return f.Subdir != "" })) {
		inTop[objectKey(r)] = true
	}
	needed := map[string]bool{"": true}
	for _, f := range files {
		resources, err := f.resources()
		if (err != nil && !isToolFile(&f, resources, err) && securityPolicyKeywordsRegexp().Match(f.Data)) ||
			slices.ContainsFunc(resources, func(r *manifest.UndecodedResource) bool {
				return resourceCanDenyRequests(r) && !inTop[objectKey(r)]
			}) {
			needed[f.Subdir] = true
		}
	}
	type definition struct {
		*manifest.UndecodedResource
		subdirectory string
	}
	definitions := map[string]definition{}
	for _, f := range files {
		if !needed[f.Subdir] && drop(f.Subdir) {
			dropped = append(dropped, f.Subdir)
			continue
		}
		kept = append(kept, f)
		for _, r := range readValidResources([]File{f}) {
			old, ok := definitions[objectKey(r)]
			if ok && old.subdirectory != f.Subdir &&
				(resourceCanDenyRequests(r) || resourceCanDenyRequests(old.UndecodedResource)) &&
				!bytes.Equal(old.JSON(), r.JSON()) {
				return nil, nil, fmt.Errorf("%s is defined more than once, at %s and at %s; remove one definition",
					r, old.SourceLocation, r.SourceLocation)
			}
			definitions[objectKey(r)] = definition{r, f.Subdir}
		}
	}
	return kept, slices.Compact(dropped), nil
}
