# The service's FileDescriptorProto, as protoc would generate it.
name: shop.proto
package: shop
syntax: proto3
dependency: [google/api/annotations.proto]
messageType:
- name: Item
  field:
  - {name: id, number: 1, type: TYPE_STRING, label: LABEL_OPTIONAL, jsonName: id}
  - {name: how_many, number: 2, type: TYPE_INT64, label: LABEL_OPTIONAL, jsonName: howMany}
  - {name: size, number: 3, type: TYPE_ENUM, typeName: .shop.Size, label: LABEL_OPTIONAL, jsonName: size}
  - {name: tags, number: 4, type: TYPE_STRING, label: LABEL_REPEATED, jsonName: tags}
  - {name: inside, number: 5, type: TYPE_MESSAGE, typeName: .shop.Item, label: LABEL_OPTIONAL, jsonName: inside}
  - {name: got, number: 6, type: TYPE_STRING, label: LABEL_OPTIONAL, jsonName: got}
enumType:
- name: Size
  value: [{name: SMALL, number: 0}, {name: LARGE, number: 1}]
service:
- name: Cart
  method:
  - name: Get
    inputType: .shop.Item
    outputType: .shop.Item
    options: {"[google.api.http]": {get: "/v1/items/{id}"}}
  - name: Put
    inputType: .shop.Item
    outputType: .shop.Item
    options: {"[google.api.http]": {put: "/v1/items/{id}", body: inside, additionalBindings: [{post: "/v1/items", body: "*"}]}}
  - name: Plain
    inputType: .shop.Item
    outputType: .shop.Item
  - name: Watch
    inputType: .shop.Item
    outputType: .shop.Item
    serverStreaming: true
    options: {"[google.api.http]": {get: "/v1/watch/{id}"}}
  - name: Upload
    inputType: .shop.Item
    outputType: .shop.Item
    clientStreaming: true
    options: {"[google.api.http]": {post: "/v1/upload/{id}", body: "*"}}
  - name: Talk
    inputType: .shop.Item
    outputType: .shop.Item
    clientStreaming: true
    serverStreaming: true
    options: {"[google.api.http]": {post: "/v1/talk", body: "*"}}
