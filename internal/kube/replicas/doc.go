// Package replicas presents all pods of a waypoint as one proxy.
//
// [ConnectAndWatchGatewayPods] finds the pods, keeps a kubectl port-forward
// open to the admin port of each, and tracks pods as they start and stop. The
// resulting [Tracker] merges their statistics and request streams for the top,
// tap and dashboard commands.
package replicas
