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

// echoImagePattern matches a line of the suite's manifests that names its echo
// server.
var echoImagePattern = regexp.MustCompile(`image: (registry\.k8s\.io/gateway-api/conformance/echo-advanced:\S+)`)

// substituteImages returns a local replacement for the container image of the
// Gateway API's mesh tests. The map is keyed by the full image reference.
func substituteImages(ctx context.Context) (map[string]runner.Image, error) {
	text, err := fs.ReadFile(conformance.Manifests, "mesh/manifests.yaml")
	if err != nil {
		return nil, err
	}
	found := echoImagePattern.FindSubmatch(text)
	if found == nil {
		return nil, errors.New("the suite's manifests use none of the images that the lab provides")
	}
	echo, err := images.IstioEchoServer(ctx)
	return map[string]runner.Image{string(found[1]): echo}, err
}
