package config

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An extensionVersion is one version of an extension config (ECDS), compiled to
// an HTTP filter.
type extensionVersion struct {
	packed  *anypb.Any
	decoded decodedAny
	filter  filter.HTTPFilter // nil for the router and for filters without effect
}

// compileExtensionConfig compiles the HTTP filter that ECDS delivers under name.
// While that filter loads its Wasm module, the result is the previous version,
// so that the chain's routes and policies do not wait. Istio's agent has the
// same effect on Envoy by delaying the ECDS response.
//
// If there is no previous version, the chain warms instead, because its new
// routes and policies may rely on the filter.
func (c *chainCompiler) compileExtensionConfig(
	name string, packed *anypb.Any, h *compiled.HTTPManager,
) (extensionVersion, error) {
	chain, loaded := c.chainBeingBuilt, c.depRecorder.loadedExtensions
	pending := len(chain.pendingResources)
	e, f, err := c.compileHTTPFilter(name, packed, h)
	next := extensionVersion{packed, e, f}
	switch loading := len(chain.pendingResources) > pending; {
	case loading:
		if previous, ok := loaded[name]; ok {
			// The module remains a dependency, so the chain is compiled again
			// when it has loaded.
			chain.pendingResources = chain.pendingResources[:pending]
			return previous, nil
		}
	case err != nil:
		delete(loaded, name)
	default:
		loaded[name] = next
	}
	return next, err
}

// pruneExtensions forgets the extension configs that no chain refers to. A
// plugin that is deleted and created again has no previous version.
func (c *Compiler) pruneExtensions() {
	if len(c.loadedExtensions) == 0 {
		return
	}
	names := c.ECDSNames()
	maps.DeleteFunc(c.loadedExtensions, func(name string, _ extensionVersion) bool {
		_, used := slices.BinarySearch(names, name)
		return !used
	})
}
