package rollout

import (
	"context"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// readPodPatches returns the ConfigMaps with which istiod patches the pods of the waypoints
// among objects. Running pods show their effect, so it reads them only for a waypoint without
// pods, for one whose pods lack its annotation for the image, or if forApply says that files may
// change the pods. It omits what it cannot read.
func readPodPatches(
	ctx context.Context, k kubectl.Command, objects []kubeObject, istiodNamespace string, forApply bool,
) (configMaps [][]byte) {
	annotatedImages := map[waypointRef][]string{} // of each pod
	for i := range objects {
		if o := &objects[i]; o.Kind == "Pod" {
			w := waypointRef{o.namespace(), o.Metadata.Labels[gatewayNameLabel]}
			annotatedImages[w] = append(annotatedImages[w], o.Metadata.Annotations[proxyImageAnnotation])
		}
	}

	needsDefaults := forApply
	parameters := map[string][]string{} // by namespace
	for i := range objects {
		g := &objects[i]
		if g.Kind != "Gateway" || g.Spec.GatewayClassName != waypointClass {
			continue
		}
		images := annotatedImages[waypointRef{g.namespace(), g.Metadata.Name}]
		isOther := func(image string) bool { return image != g.Metadata.Annotations[proxyImageAnnotation] }
		hasCurrentPods := len(images) > 0 && !slices.ContainsFunc(images, isOther)
		if hasCurrentPods && !forApply {
			continue
		}
		needsDefaults = true
		if name := stringAt(g.Spec.Infrastructure, "parametersRef", "name"); name != "" {
			names := parameters[g.namespace()]
			addOnce(&names, "%s", name)
			parameters[g.namespace()] = names
		}
	}

	var queries [][]string
	if needsDefaults {
		queries = append(queries, []string{"configmaps", "-n", istiodNamespace, "-l", waypointpod.ClassLabel + "=" + waypointClass})
	}
	for _, namespace := range slices.Sorted(maps.Keys(parameters)) {
		for _, name := range parameters[namespace] {
			queries = append(queries, []string{"configmaps", "-n", namespace, "--field-selector", "metadata.name=" + name})
		}
	}
	found := make([]objectList, len(queries))
	forEach(len(queries), func(i int) { _ = k.Get(ctx, &found[i], queries[i]...) })
	for _, list := range found {
		for i := range list.Items {
			configMaps = append(configMaps, list.Items[i].raw)
		}
	}
	return configMaps
}
