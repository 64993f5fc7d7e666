defaults: {for: Service/shop/cart}
cases:
- {name: no address, from: web/front, to: GET /by-address, expect: deny}
- {name: no host, from: web/front, to: GET /by-host, expect: deny}
- {name: no host allow, from: web/front, to: GET /closed-by-host, expect: allow}
- {name: neither decides, from: web/front, to: GET /api/cart, expect: allow}
- {name: with host, from: web/front, to: GET /by-host, host: cart, expect: allow}
