package istioname

// PeerDirectRemoteIP is the filter state key for the IP address of the HBONE
// tunnel's client. RBAC configuration from istiod 1.30.8, 1.31.4, 1.32 and
// later matches on this key.
//
// Policies that test the key use authz.Request.DirectRemoteIP. They read the
// filter state itself only if that field is not set.
const PeerDirectRemoteIP = "io.istio.peer_direct_remote_ip"
