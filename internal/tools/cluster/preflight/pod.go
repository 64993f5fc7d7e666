package preflight

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
)

// imagePrograms are the only programs in gowaypoint's image.
var imagePrograms = []string{"pilot-agent", "waypoint"}

// podFindings returns the commands of the proxy's container that gowaypoint's
// image cannot run.
func podFindings(pod *replicas.Pod) (out []IncompatibleSetting) {
	c := pod.Proxy()
	const (
		remove  = "remove it"
		useHTTP = "use httpGet with port 15021 and path /healthz/ready"
	)
	for _, use := range []struct {
		field          string
		command        []string
		blocking       bool
		effect, action string
	}{
		{"command", c.Command, true, "the container would not start", remove},
		{"postStart hook", c.Lifecycle.PostStart.Exec.Command, true, "the container would be killed", remove},
		{"startupProbe", c.StartupProbe.Exec.Command, true, "the container would be killed", useHTTP},
		{"livenessProbe", c.LivenessProbe.Exec.Command, true, "the container would be killed", useHTTP},
		{"readinessProbe", c.ReadinessProbe.Exec.Command, true, "the pod would never be ready", useHTTP},
		{
			"preStop hook", c.Lifecycle.PreStop.Exec.Command, false,
			"the hook would fail, and a stopping pod would drain at once",
			"use preStop.sleep, or a longer terminationDrainDuration",
		},
	} {
		if len(use.command) == 0 || slices.Contains(imagePrograms, path.Base(use.command[0])) {
			continue
		}
		out = append(out, IncompatibleSetting{
			Blocking: use.blocking,
			// The arguments are left out, because they may hold credentials.
			Setting:           fmt.Sprintf("the pod's %s runs %s", use.field, use.command[0]),
			ImpactDescription: "gowaypoint's image has no shell or other tools, so " + use.effect,
			SourceKubeObjects: []string{"the Deployment's pod template, or the Gateway's parametersRef"},
			Action:            use.action,
		})
	}
	return out
}

// DefaultImage returns the image that a ConfigMap in istioNamespace sets for all
// Gateways of a class, and that ConfigMap. The image is "" if there is none.
func DefaultImage(
	ctx context.Context, k kubectl.Command, class, istioNamespace string,
) (image, source string, err error) {
	var found struct{ Items []*waypointpod.ConfigMap }
	err = k.Get(ctx, &found, "configmaps", "-n", istioNamespace, "-l", waypointpod.ClassLabel+"="+class)
	defaults, choiceErr := waypointpod.ChooseDefaults(found.Items)
	if defaults == nil {
		return "", "", cmp.Or(err, choiceErr)
	}
	return defaults.Image(), "ConfigMap " + defaults.Metadata.String(), err
}

// findImageOverrides returns the ConfigMaps that set the image of the Gateway g
// whatever its annotation says. If it cannot read some, it also returns an error.
func findImageOverrides(
	ctx context.Context, k kubectl.Command, g *envoyfilter.Gateway, istioNamespace string,
) (names []string, err error) {
	image, source, err := DefaultImage(ctx, k, g.Spec.GatewayClassName, istioNamespace)
	if image != "" {
		names = append(names, source)
	}
	if name := g.Spec.Infrastructure.ParametersRef.Name; name != "" {
		var own waypointpod.ConfigMap
		if ownErr := k.Get(ctx, &own, "configmap", name, "-n", g.Metadata.Namespace); ownErr != nil {
			err = ownErr
		}
		if own.Image() != "" {
			names = append(names, "ConfigMap "+own.Metadata.String())
		}
	}
	return names, err
}

// checkPod adds the findings about the pod of the Gateway g to w.Result.
func (w *WaypointReport) checkPod(
	ctx context.Context, k kubectl.Command, g *envoyfilter.Gateway, pod *replicas.Pod, istioNamespace string,
) {
	findings := podFindings(pod)
	if g.Managed() {
		var err error
		w.ImageOverrides, err = findImageOverrides(ctx, k, g, istioNamespace)
		if err != nil {
			reason, _, _ := strings.Cut(err.Error(), ":")
			w.NotChecked = append(w.NotChecked, "whether a ConfigMap sets the image: "+reason)
		}
	}
	if len(w.ImageOverrides) > 0 && !w.RunsGowaypoint {
		findings = append(findings, IncompatibleSetting{
			Blocking:          true,
			Setting:           "the image of container " + replicas.ProxyContainer,
			ImpactDescription: "a ConfigMap sets it, so the annotation " + imageAnnotation + " would have no effect",
			SourceKubeObjects: w.ImageOverrides,
			Action:            "remove the image from the ConfigMap, or change it there",
		})
	}
	if len(findings) == 0 {
		return
	}
	if len(w.Services) == 0 || w.Services[0].Host != "" {
		w.Services = slices.Insert(w.Services, 0, ServiceCompatibility{})
	}
	all := &w.Services[0]
	all.Findings = append(all.Findings, findings...)
	sortBySeverity(all.Findings)
}
