package gatewayapi

import (
	"context"
	"errors"
	"io/fs"
	"regexp"

	"sigs.k8s.io/gateway-api/conformance"

	"github.com/gowaypoint/gowaypoint/e2e/gatewayapi/images"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
)

// suiteImagePattern matches a line of a Gateway API conformance manifest that
// names one of the conformance suite's container images.
var suiteImagePattern = regexp.MustCompile(`image: (registry\.k8s\.io/gateway-api/(echo-advanced|echo-basic):\S+)`)

// substituteImages returns a local replacement for each container image in the
// manifests of the Gateway API conformance suite. The map is keyed by the full
// image reference.
func substituteImages(ctx context.Context) (map[string]runner.Image, error) {
	advanced, err := images.IstioEchoServer(ctx)
	if err != nil {
		return nil, err
	}
	basic, err := images.GatewayAPIEchoServer()
	if err != nil {
		return nil, err
	}
	substitutes := map[string]runner.Image{"echo-advanced": advanced, "echo-basic": basic}
	all := map[string]runner.Image{}
	for _, file := range []string{"base/manifests.yaml", "mesh/manifests.yaml"} {
		text, err := fs.ReadFile(conformance.Manifests, file)
		if err != nil {
			return nil, err
		}
		for _, found := range suiteImagePattern.FindAllStringSubmatch(string(text), -1) {
			all[found[1]] = substitutes[found[2]]
		}
	}
	if len(all) == 0 {
		return nil, errors.New("the suite's manifests name no image that is known here")
	}
	return all, nil
}
