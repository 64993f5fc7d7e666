package rollout

import (
	"context"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/waypointpod"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// readPodPatches returns the ConfigMaps with which istiod patches the pods of the waypoints
// among objects. Running pods show their effect, so it reads them only for a waypoint without
// pods, or if forApply says that files may change the pods. It omits what it cannot read.
func readPodPatches(
	ctx context.Context, k kubectl.Command, objects []kubeObject, istiodNamespace string, forApply bool,
) (configMaps [][]byte) {
	hasPods := map[waypointRef]bool{}
	for i := range objects {
		if o := &objects[i]; o.Kind == "Pod" {
			hasPods[waypointRef{o.namespace(), o.Metadata.Labels[gatewayNameLabel]}] = true
		}
	}

	needsDefaults := forApply
	parameters := map[string][]string{} // by namespace
	for i := range objects {
		g := &objects[i]
		isWaypoint := g.Kind == "Gateway" && g.Spec.GatewayClassName == waypointClass
		if !isWaypoint || (hasPods[waypointRef{g.namespace(), g.Metadata.Name}] && !forApply) {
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
