# The custom resources of the provider `kubernetesCRD`. A cluster that already has Traefik's definitions needs them only for
# Pontoon's extensions, such as `AIService`, `ban`, `geoIP`, `ipDenyList` and `crlFiles`.
#
# The API rejects values of the wrong type, and `kubectl apply` also unknown fields. Apply this file with each release: options
# that a definition does not have are silently dropped.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ingressroutes.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: IngressRoute, listKind: IngressRouteList, singular: ingressroute, plural: ingressroutes}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Routes of HTTP requests to services.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [routes]
              properties:
                ingressClassName: {type: string}
                entryPoints: {type: array, items: {type: string}}
                tls:
                  type: object
                  properties:
                    secretName: {type: string}
                    options: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                    store: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                    certResolver: {type: string}
                    domains: {type: array, items: {type: object, properties: {main: {type: string}, sans: {type: array, items: {type: string}}}}}
                parentRefs: {type: array, items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}}
                routes:
                  type: array
                  items:
                    type: object
                    required: [match]
                    properties:
                      services:
                        type: array
                        items:
                          type: object
                          required: [name]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            sticky:
                              type: object
                              properties:
                                cookie:
                                  type: object
                                  properties:
                                    name: {type: string}
                                    secure: {type: boolean}
                                    httpOnly: {type: boolean}
                                    sameSite: {type: string}
                                    maxAge: {type: integer}
                                    path: {type: string}
                                    domain: {type: string}
                                learn:
                                  type: object
                                  properties:
                                    header: {type: string}
                                    query: {type: string}
                                    cookie: {type: string}
                                    clientIP: {type: boolean}
                                    ttl: {x-kubernetes-int-or-string: true}
                                    maxEntries: {type: integer}
                            strategy: {type: string}
                            passHostHeader: {type: boolean}
                            responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                            serversTransport: {type: string}
                            healthCheck:
                              type: object
                              properties:
                                scheme: {type: string}
                                mode: {type: string}
                                path: {type: string}
                                method: {type: string}
                                status: {type: integer}
                                port: {type: integer}
                                interval: {x-kubernetes-int-or-string: true}
                                unhealthyInterval: {x-kubernetes-int-or-string: true}
                                timeout: {x-kubernetes-int-or-string: true}
                                rise: {type: integer}
                                fall: {type: integer}
                                hostname: {type: string}
                                followRedirects: {type: boolean}
                                headers: {type: object, additionalProperties: {type: string}}
                            passiveHealthCheck:
                              type: object
                              properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                            concurrency:
                              type: object
                              properties:
                                maxPerServer: {type: integer}
                                queueSize: {type: integer}
                                queueTimeout: {x-kubernetes-int-or-string: true}
                            slowStart: {x-kubernetes-int-or-string: true}
                            kind: {type: string, enum: [Service, TraefikService, AIService]}
                            middlewares:
                              type: array
                              items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                            port: {x-kubernetes-int-or-string: true}
                            scheme: {type: string}
                            weight: {type: integer}
                            nativeLB: {type: boolean}
                            nodePortLB: {type: boolean}
                      match: {type: string}
                      priority: {type: integer}
                      syntax: {type: string}
                      middlewares:
                        type: array
                        items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                      kind: {type: string, enum: [Rule]}
                      observability:
                        type: object
                        properties: {accessLogs: {type: boolean}, metrics: {type: boolean}, tracing: {type: boolean}, traceVerbosity: {type: string}}
                      respondingTimeouts:
                        type: object
                        properties: {readTimeout: {x-kubernetes-int-or-string: true}, writeTimeout: {x-kubernetes-int-or-string: true}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ingressroutetcps.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: IngressRouteTCP, listKind: IngressRouteTCPList, singular: ingressroutetcp, plural: ingressroutetcps}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Routes of TCP connections to services.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [routes]
              properties:
                ingressClassName: {type: string}
                entryPoints: {type: array, items: {type: string}}
                tls:
                  type: object
                  properties:
                    secretName: {type: string}
                    options: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                    store: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                    certResolver: {type: string}
                    domains: {type: array, items: {type: object, properties: {main: {type: string}, sans: {type: array, items: {type: string}}}}}
                    passthrough: {type: boolean}
                routes:
                  type: array
                  items:
                    type: object
                    required: [match]
                    properties:
                      services:
                        type: array
                        items:
                          type: object
                          required: [name, port]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            port: {x-kubernetes-int-or-string: true}
                            weight: {type: integer}
                            nativeLB: {type: boolean}
                            nodePortLB: {type: boolean}
                            tls: {type: boolean}
                            serversTransport: {type: string}
                            proxyProtocol: {type: object, properties: {version: {type: integer}}}
                            concurrency:
                              type: object
                              properties:
                                maxPerServer: {type: integer}
                                queueSize: {type: integer}
                                queueTimeout: {x-kubernetes-int-or-string: true}
                            slowStart: {x-kubernetes-int-or-string: true}
                            terminationDelay: {type: integer}
                      match: {type: string}
                      priority: {type: integer}
                      syntax: {type: string}
                      middlewares:
                        type: array
                        items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: ingressrouteudps.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: IngressRouteUDP, listKind: IngressRouteUDPList, singular: ingressrouteudp, plural: ingressrouteudps}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Routes of UDP datagrams to services.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [routes]
              properties:
                ingressClassName: {type: string}
                entryPoints: {type: array, items: {type: string}}
                routes:
                  type: array
                  items:
                    type: object
                    properties:
                      services:
                        type: array
                        items:
                          type: object
                          required: [name, port]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            port: {x-kubernetes-int-or-string: true}
                            weight: {type: integer}
                            nativeLB: {type: boolean}
                            nodePortLB: {type: boolean}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: middlewares.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: Middleware, listKind: MiddlewareList, singular: middleware, plural: middlewares}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Modifies or rejects requests and responses.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                addPrefix: {type: object, properties: {prefix: {type: string}}}
                ban:
                  type: object
                  properties:
                    status: {type: array, items: {type: string}}
                    rejectedBy: {type: array, items: {type: string}}
                    maxFailures: {type: integer}
                    window: {x-kubernetes-int-or-string: true}
                    duration: {x-kubernetes-int-or-string: true}
                    exempt: {type: array, items: {type: string}}
                    rejectStatusCode: {type: integer}
                basicAuth:
                  type: object
                  properties: {headerField: {type: string}, removeHeader: {type: boolean}, realm: {type: string}, secret: {type: string}}
                buffering:
                  type: object
                  properties:
                    disableRequestBuffer: {type: boolean}
                    disableResponseBuffer: {type: boolean}
                    maxRequestBodyBytes: {type: integer}
                    memRequestBodyBytes: {type: integer}
                    maxResponseBodyBytes: {type: integer}
                    memResponseBodyBytes: {type: integer}
                    retryExpression: {type: string}
                chain:
                  type: object
                  properties:
                    middlewares: {type: array, items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}}
                circuitBreaker:
                  type: object
                  properties:
                    expression: {type: string}
                    checkPeriod: {x-kubernetes-int-or-string: true}
                    fallbackDuration: {x-kubernetes-int-or-string: true}
                    recoveryDuration: {x-kubernetes-int-or-string: true}
                    responseCode: {type: integer}
                compress:
                  type: object
                  properties:
                    excludedContentTypes: {type: array, items: {type: string}}
                    includedContentTypes: {type: array, items: {type: string}}
                    minResponseBodyBytes: {type: integer}
                    encodings: {type: array, items: {type: string}}
                    defaultEncoding: {type: string}
                contentType: {type: object, properties: {autoDetect: {type: boolean}}}
                digestAuth:
                  type: object
                  properties: {headerField: {type: string}, removeHeader: {type: boolean}, realm: {type: string}, secret: {type: string}}
                encodedCharacters:
                  type: object
                  properties:
                    allowEncodedSlash: {type: boolean}
                    allowEncodedBackSlash: {type: boolean}
                    allowEncodedNullCharacter: {type: boolean}
                    allowEncodedSemicolon: {type: boolean}
                    allowEncodedPercent: {type: boolean}
                    allowEncodedQuestionMark: {type: boolean}
                    allowEncodedHash: {type: boolean}
                errors:
                  type: object
                  properties:
                    status: {type: array, items: {type: string}}
                    statusRewrites: {type: object, additionalProperties: {type: integer}}
                    service:
                      type: object
                      required: [name]
                      properties:
                        name: {type: string}
                        namespace: {type: string}
                        sticky:
                          type: object
                          properties:
                            cookie:
                              type: object
                              properties:
                                name: {type: string}
                                secure: {type: boolean}
                                httpOnly: {type: boolean}
                                sameSite: {type: string}
                                maxAge: {type: integer}
                                path: {type: string}
                                domain: {type: string}
                            learn:
                              type: object
                              properties:
                                header: {type: string}
                                query: {type: string}
                                cookie: {type: string}
                                clientIP: {type: boolean}
                                ttl: {x-kubernetes-int-or-string: true}
                                maxEntries: {type: integer}
                        strategy: {type: string}
                        passHostHeader: {type: boolean}
                        responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                        serversTransport: {type: string}
                        healthCheck:
                          type: object
                          properties:
                            scheme: {type: string}
                            mode: {type: string}
                            path: {type: string}
                            method: {type: string}
                            status: {type: integer}
                            port: {type: integer}
                            interval: {x-kubernetes-int-or-string: true}
                            unhealthyInterval: {x-kubernetes-int-or-string: true}
                            timeout: {x-kubernetes-int-or-string: true}
                            rise: {type: integer}
                            fall: {type: integer}
                            hostname: {type: string}
                            followRedirects: {type: boolean}
                            headers: {type: object, additionalProperties: {type: string}}
                        passiveHealthCheck:
                          type: object
                          properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                        concurrency:
                          type: object
                          properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                        slowStart: {x-kubernetes-int-or-string: true}
                        kind: {type: string, enum: [Service, TraefikService, AIService]}
                        middlewares:
                          type: array
                          items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                        port: {x-kubernetes-int-or-string: true}
                        scheme: {type: string}
                        weight: {type: integer}
                        nativeLB: {type: boolean}
                        nodePortLB: {type: boolean}
                    query: {type: string}
                    errorRequestHeaders: {type: array, items: {type: string}}
                fixedStatus: {type: object, properties: {status: {type: integer}}}
                forwardAuth:
                  type: object
                  properties:
                    address: {type: string}
                    owner: {type: object, properties: {peers: {type: array, items: {type: string}}, container: {type: string}}}
                    tls:
                      type: object
                      properties:
                        caSecret: {type: string}
                        certSecret: {type: string}
                        insecureSkipVerify: {type: boolean}
                        caOptional: {type: boolean}
                    trustForwardHeader: {type: boolean}
                    authResponseHeaders: {type: array, items: {type: string}}
                    authResponseHeadersRegex: {type: string}
                    authRequestHeaders: {type: array, items: {type: string}}
                    maxResponseBodySize: {type: integer}
                    addAuthCookiesToResponse: {type: array, items: {type: string}}
                    headerField: {type: string}
                    forwardBody: {type: boolean}
                    maxBodySize: {type: integer}
                    preserveLocationHeader: {type: boolean}
                    preserveRequestMethod: {type: boolean}
                    authSigninURL: {type: string}
                geoIP:
                  type: object
                  properties:
                    allowCountries: {type: array, items: {type: string}}
                    denyCountries: {type: array, items: {type: string}}
                    allowASNs: {type: array, items: {type: integer}}
                    denyASNs: {type: array, items: {type: integer}}
                    allowUnknown: {type: boolean}
                    allowPrivate: {type: boolean}
                    exempt: {type: array, items: {type: string}}
                    countryHeader: {type: string}
                    asnHeader: {type: string}
                    rejectStatusCode: {type: integer}
                grpcWeb: {type: object, properties: {allowOrigins: {type: array, items: {type: string}}}}
                headers:
                  type: object
                  properties:
                    customRequestHeaders: {type: object, additionalProperties: {type: string}}
                    customResponseHeaders: {type: object, additionalProperties: {type: string}}
                    variables: {type: boolean}
                    accessControlAllowCredentials: {type: boolean}
                    accessControlAllowHeaders: {type: array, items: {type: string}}
                    accessControlAllowMethods: {type: array, items: {type: string}}
                    accessControlAllowOriginList: {type: array, items: {type: string}}
                    accessControlAllowOriginListRegex: {type: array, items: {type: string}}
                    accessControlExposeHeaders: {type: array, items: {type: string}}
                    accessControlMaxAge: {type: integer}
                    addVaryHeader: {type: boolean}
                    allowedHosts: {type: array, items: {type: string}}
                    hostsProxyHeaders: {type: array, items: {type: string}}
                    sslRedirect: {type: boolean}
                    sslTemporaryRedirect: {type: boolean}
                    sslHost: {type: string}
                    sslProxyHeaders: {type: object, additionalProperties: {type: string}}
                    sslForceHost: {type: boolean}
                    stsSeconds: {type: integer}
                    stsIncludeSubdomains: {type: boolean}
                    stsPreload: {type: boolean}
                    forceSTSHeader: {type: boolean}
                    frameDeny: {type: boolean}
                    customFrameOptionsValue: {type: string}
                    contentTypeNosniff: {type: boolean}
                    browserXssFilter: {type: boolean}
                    customBrowserXSSValue: {type: string}
                    contentSecurityPolicy: {type: string}
                    contentSecurityPolicyReportOnly: {type: string}
                    publicKey: {type: string}
                    referrerPolicy: {type: string}
                    featurePolicy: {type: string}
                    permissionsPolicy: {type: string}
                    isDevelopment: {type: boolean}
                inFlightReq:
                  type: object
                  properties:
                    amount: {type: integer}
                    sourceCriterion:
                      type: object
                      properties:
                        ipStrategy:
                          type: object
                          properties:
                            depth: {type: integer}
                            excludedIPs: {type: array, items: {type: string}}
                            ipv6Subnet: {type: integer}
                            address: {type: string, enum: [client, connection]}
                        requestHeaderName: {type: string}
                        requestHost: {type: boolean}
                    scope: {type: string, enum: [peer, cluster]}
                ipAllowList:
                  type: object
                  properties:
                    sourceRange: {type: array, items: {type: string}}
                    ipStrategy:
                      type: object
                      properties:
                        depth: {type: integer}
                        excludedIPs: {type: array, items: {type: string}}
                        ipv6Subnet: {type: integer}
                        address: {type: string, enum: [client, connection]}
                    rejectStatusCode: {type: integer}
                ipDenyList:
                  type: object
                  properties:
                    sourceRange: {type: array, items: {type: string}}
                    ipStrategy:
                      type: object
                      properties:
                        depth: {type: integer}
                        excludedIPs: {type: array, items: {type: string}}
                        ipv6Subnet: {type: integer}
                        address: {type: string, enum: [client, connection]}
                    rejectStatusCode: {type: integer}
                ipWhiteList:
                  type: object
                  properties:
                    sourceRange: {type: array, items: {type: string}}
                    ipStrategy:
                      type: object
                      properties:
                        depth: {type: integer}
                        excludedIPs: {type: array, items: {type: string}}
                        ipv6Subnet: {type: integer}
                        address: {type: string, enum: [client, connection]}
                passTLSClientCert:
                  type: object
                  properties:
                    pem: {type: boolean}
                    info:
                      type: object
                      properties:
                        notAfter: {type: boolean}
                        notBefore: {type: boolean}
                        sans: {type: boolean}
                        serialNumber: {type: boolean}
                        subject:
                          type: object
                          properties:
                            country: {type: boolean}
                            province: {type: boolean}
                            locality: {type: boolean}
                            organization: {type: boolean}
                            organizationalUnit: {type: boolean}
                            commonName: {type: boolean}
                            serialNumber: {type: boolean}
                            domainComponent: {type: boolean}
                        issuer:
                          type: object
                          properties:
                            country: {type: boolean}
                            province: {type: boolean}
                            locality: {type: boolean}
                            organization: {type: boolean}
                            commonName: {type: boolean}
                            serialNumber: {type: boolean}
                            domainComponent: {type: boolean}
                plugin: {type: object, additionalProperties: {x-kubernetes-preserve-unknown-fields: true}}
                rateLimit:
                  type: object
                  properties:
                    average: {type: integer}
                    period: {x-kubernetes-int-or-string: true}
                    burst: {type: integer}
                    sourceCriterion:
                      type: object
                      properties:
                        ipStrategy:
                          type: object
                          properties:
                            depth: {type: integer}
                            excludedIPs: {type: array, items: {type: string}}
                            ipv6Subnet: {type: integer}
                            address: {type: string, enum: [client, connection]}
                        requestHeaderName: {type: string}
                        requestHost: {type: boolean}
                    redis:
                      type: object
                      properties:
                        endpoints: {type: array, items: {type: string}}
                        tls:
                          type: object
                          properties:
                            caSecret: {type: string}
                            certSecret: {type: string}
                            insecureSkipVerify: {type: boolean}
                            caOptional: {type: boolean}
                        dialTimeout: {x-kubernetes-int-or-string: true}
                        writeTimeout: {x-kubernetes-int-or-string: true}
                        db: {type: integer}
                        poolSize: {type: integer}
                        minIdleConns: {type: integer}
                        maxActiveConns: {type: integer}
                        readTimeout: {x-kubernetes-int-or-string: true}
                        secret: {type: string}
                    scope: {type: string, enum: [peer, cluster]}
                    onNoQuorum: {type: string, enum: [share, allow, deny]}
                    exempt: {type: array, items: {type: string}}
                    responseHeaders: {type: boolean}
                redirectRegex: {type: object, properties: {regex: {type: string}, replacement: {type: string}, permanent: {type: boolean}}}
                redirectScheme: {type: object, properties: {scheme: {type: string}, port: {type: string}, permanent: {type: boolean}}}
                replacePath: {type: object, properties: {path: {type: string}}}
                replacePathRegex: {type: object, properties: {regex: {type: string}, replacement: {type: string}}}
                requestHeaderModifier:
                  type: object
                  properties:
                    set: {type: object, additionalProperties: {type: string}}
                    add: {type: object, additionalProperties: {type: string}}
                    remove: {type: array, items: {type: string}}
                requestId: {type: object, properties: {header: {type: string}, keep: {type: boolean}}}
                requestRedirect:
                  type: object
                  properties:
                    scheme: {type: string}
                    hostname: {type: string}
                    port: {type: integer}
                    path: {type: string}
                    pathPrefix: {type: string}
                    statusCode: {type: integer}
                responseHeaderModifier:
                  type: object
                  properties:
                    set: {type: object, additionalProperties: {type: string}}
                    add: {type: object, additionalProperties: {type: string}}
                    remove: {type: array, items: {type: string}}
                responseTimeout: {type: object, properties: {timeout: {x-kubernetes-int-or-string: true}}}
                retry:
                  type: object
                  properties:
                    attempts: {type: integer}
                    timeout: {x-kubernetes-int-or-string: true}
                    initialInterval: {x-kubernetes-int-or-string: true}
                    maxRequestBodyBytes: {type: integer}
                    status: {type: array, items: {type: string}}
                    disableRetryOnNetworkError: {type: boolean}
                    retryNonIdempotentMethod: {type: boolean}
                rewriteBody:
                  type: object
                  properties:
                    rewrites: {type: array, items: {type: object, properties: {regex: {type: string}, replacement: {type: string}}}}
                    contentTypes: {type: array, items: {type: string}}
                    lastModified: {type: boolean}
                serverName: {type: object, properties: {names: {type: array, items: {type: string}}, except: {type: array, items: {type: string}}}}
                stripPrefix: {type: object, properties: {prefixes: {type: array, items: {type: string}}, forceSlash: {type: boolean}}}
                stripPrefixRegex: {type: object, properties: {regex: {type: array, items: {type: string}}}}
                tap:
                  type: object
                  properties:
                    request:
                      type: object
                      properties:
                        service:
                          type: object
                          required: [name]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            sticky:
                              type: object
                              properties:
                                cookie:
                                  type: object
                                  properties:
                                    name: {type: string}
                                    secure: {type: boolean}
                                    httpOnly: {type: boolean}
                                    sameSite: {type: string}
                                    maxAge: {type: integer}
                                    path: {type: string}
                                    domain: {type: string}
                                learn:
                                  type: object
                                  properties:
                                    header: {type: string}
                                    query: {type: string}
                                    cookie: {type: string}
                                    clientIP: {type: boolean}
                                    ttl: {x-kubernetes-int-or-string: true}
                                    maxEntries: {type: integer}
                            strategy: {type: string}
                            passHostHeader: {type: boolean}
                            responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                            serversTransport: {type: string}
                            healthCheck:
                              type: object
                              properties:
                                scheme: {type: string}
                                mode: {type: string}
                                path: {type: string}
                                method: {type: string}
                                status: {type: integer}
                                port: {type: integer}
                                interval: {x-kubernetes-int-or-string: true}
                                unhealthyInterval: {x-kubernetes-int-or-string: true}
                                timeout: {x-kubernetes-int-or-string: true}
                                rise: {type: integer}
                                fall: {type: integer}
                                hostname: {type: string}
                                followRedirects: {type: boolean}
                                headers: {type: object, additionalProperties: {type: string}}
                            passiveHealthCheck:
                              type: object
                              properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                            concurrency:
                              type: object
                              properties:
                                maxPerServer: {type: integer}
                                queueSize: {type: integer}
                                queueTimeout: {x-kubernetes-int-or-string: true}
                            slowStart: {x-kubernetes-int-or-string: true}
                            kind: {type: string, enum: [Service, TraefikService, AIService]}
                            middlewares:
                              type: array
                              items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                            port: {x-kubernetes-int-or-string: true}
                            scheme: {type: string}
                            weight: {type: integer}
                            nativeLB: {type: boolean}
                            nodePortLB: {type: boolean}
                        path: {type: string}
                        recordBody: {type: boolean}
                        maxRecordBodySize: {type: integer}
                        rejectOnRecordError: {type: boolean}
                        timeout: {x-kubernetes-int-or-string: true}
                    response:
                      type: object
                      properties:
                        service:
                          type: object
                          required: [name]
                          properties:
                            name: {type: string}
                            namespace: {type: string}
                            sticky:
                              type: object
                              properties:
                                cookie:
                                  type: object
                                  properties:
                                    name: {type: string}
                                    secure: {type: boolean}
                                    httpOnly: {type: boolean}
                                    sameSite: {type: string}
                                    maxAge: {type: integer}
                                    path: {type: string}
                                    domain: {type: string}
                                learn:
                                  type: object
                                  properties:
                                    header: {type: string}
                                    query: {type: string}
                                    cookie: {type: string}
                                    clientIP: {type: boolean}
                                    ttl: {x-kubernetes-int-or-string: true}
                                    maxEntries: {type: integer}
                            strategy: {type: string}
                            passHostHeader: {type: boolean}
                            responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                            serversTransport: {type: string}
                            healthCheck:
                              type: object
                              properties:
                                scheme: {type: string}
                                mode: {type: string}
                                path: {type: string}
                                method: {type: string}
                                status: {type: integer}
                                port: {type: integer}
                                interval: {x-kubernetes-int-or-string: true}
                                unhealthyInterval: {x-kubernetes-int-or-string: true}
                                timeout: {x-kubernetes-int-or-string: true}
                                rise: {type: integer}
                                fall: {type: integer}
                                hostname: {type: string}
                                followRedirects: {type: boolean}
                                headers: {type: object, additionalProperties: {type: string}}
                            passiveHealthCheck:
                              type: object
                              properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                            concurrency:
                              type: object
                              properties:
                                maxPerServer: {type: integer}
                                queueSize: {type: integer}
                                queueTimeout: {x-kubernetes-int-or-string: true}
                            slowStart: {x-kubernetes-int-or-string: true}
                            kind: {type: string, enum: [Service, TraefikService, AIService]}
                            middlewares:
                              type: array
                              items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                            port: {x-kubernetes-int-or-string: true}
                            scheme: {type: string}
                            weight: {type: integer}
                            nativeLB: {type: boolean}
                            nodePortLB: {type: boolean}
                        path: {type: string}
                        recordBody: {type: boolean}
                        maxRecordBodySize: {type: integer}
                        rejectOnRecordError: {type: boolean}
                        timeout: {x-kubernetes-int-or-string: true}
                        requestHeaders: {type: array, items: {type: string}}
                urlRewrite: {type: object, properties: {hostname: {type: string}, path: {type: string}, pathPrefix: {type: string}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: middlewaretcps.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: MiddlewareTCP, listKind: MiddlewareTCPList, singular: middlewaretcp, plural: middlewaretcps}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Limits or filters TCP connections.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                inFlightConn: {type: object, properties: {amount: {type: integer}}}
                ipAllowList: {type: object, properties: {sourceRange: {type: array, items: {type: string}}}}
                ipWhiteList: {type: object, properties: {sourceRange: {type: array, items: {type: string}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: traefikservices.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: TraefikService, listKind: TraefikServiceList, singular: traefikservice, plural: traefikservices}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: A service made of services.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                weighted:
                  type: object
                  properties:
                    services:
                      type: array
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string}
                          namespace: {type: string}
                          sticky:
                            type: object
                            properties:
                              cookie:
                                type: object
                                properties:
                                  name: {type: string}
                                  secure: {type: boolean}
                                  httpOnly: {type: boolean}
                                  sameSite: {type: string}
                                  maxAge: {type: integer}
                                  path: {type: string}
                                  domain: {type: string}
                              learn:
                                type: object
                                properties:
                                  header: {type: string}
                                  query: {type: string}
                                  cookie: {type: string}
                                  clientIP: {type: boolean}
                                  ttl: {x-kubernetes-int-or-string: true}
                                  maxEntries: {type: integer}
                          strategy: {type: string}
                          passHostHeader: {type: boolean}
                          responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                          serversTransport: {type: string}
                          healthCheck:
                            type: object
                            properties:
                              scheme: {type: string}
                              mode: {type: string}
                              path: {type: string}
                              method: {type: string}
                              status: {type: integer}
                              port: {type: integer}
                              interval: {x-kubernetes-int-or-string: true}
                              unhealthyInterval: {x-kubernetes-int-or-string: true}
                              timeout: {x-kubernetes-int-or-string: true}
                              rise: {type: integer}
                              fall: {type: integer}
                              hostname: {type: string}
                              followRedirects: {type: boolean}
                              headers: {type: object, additionalProperties: {type: string}}
                          passiveHealthCheck:
                            type: object
                            properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                          concurrency:
                            type: object
                            properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                          slowStart: {x-kubernetes-int-or-string: true}
                          kind: {type: string, enum: [Service, TraefikService, AIService]}
                          middlewares:
                            type: array
                            items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                          port: {x-kubernetes-int-or-string: true}
                          scheme: {type: string}
                          weight: {type: integer}
                          nativeLB: {type: boolean}
                          nodePortLB: {type: boolean}
                    sticky:
                      type: object
                      properties:
                        cookie:
                          type: object
                          properties:
                            name: {type: string}
                            secure: {type: boolean}
                            httpOnly: {type: boolean}
                            sameSite: {type: string}
                            maxAge: {type: integer}
                            path: {type: string}
                            domain: {type: string}
                highestRandomWeight:
                  type: object
                  properties:
                    services:
                      type: array
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string}
                          namespace: {type: string}
                          sticky:
                            type: object
                            properties:
                              cookie:
                                type: object
                                properties:
                                  name: {type: string}
                                  secure: {type: boolean}
                                  httpOnly: {type: boolean}
                                  sameSite: {type: string}
                                  maxAge: {type: integer}
                                  path: {type: string}
                                  domain: {type: string}
                              learn:
                                type: object
                                properties:
                                  header: {type: string}
                                  query: {type: string}
                                  cookie: {type: string}
                                  clientIP: {type: boolean}
                                  ttl: {x-kubernetes-int-or-string: true}
                                  maxEntries: {type: integer}
                          strategy: {type: string}
                          passHostHeader: {type: boolean}
                          responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                          serversTransport: {type: string}
                          healthCheck:
                            type: object
                            properties:
                              scheme: {type: string}
                              mode: {type: string}
                              path: {type: string}
                              method: {type: string}
                              status: {type: integer}
                              port: {type: integer}
                              interval: {x-kubernetes-int-or-string: true}
                              unhealthyInterval: {x-kubernetes-int-or-string: true}
                              timeout: {x-kubernetes-int-or-string: true}
                              rise: {type: integer}
                              fall: {type: integer}
                              hostname: {type: string}
                              followRedirects: {type: boolean}
                              headers: {type: object, additionalProperties: {type: string}}
                          passiveHealthCheck:
                            type: object
                            properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                          concurrency:
                            type: object
                            properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                          slowStart: {x-kubernetes-int-or-string: true}
                          kind: {type: string, enum: [Service, TraefikService, AIService]}
                          middlewares:
                            type: array
                            items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                          port: {x-kubernetes-int-or-string: true}
                          scheme: {type: string}
                          weight: {type: integer}
                          nativeLB: {type: boolean}
                          nodePortLB: {type: boolean}
                    sticky:
                      type: object
                      properties:
                        cookie:
                          type: object
                          properties:
                            name: {type: string}
                            secure: {type: boolean}
                            httpOnly: {type: boolean}
                            sameSite: {type: string}
                            maxAge: {type: integer}
                            path: {type: string}
                            domain: {type: string}
                mirroring:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string}
                    namespace: {type: string}
                    sticky:
                      type: object
                      properties:
                        cookie:
                          type: object
                          properties:
                            name: {type: string}
                            secure: {type: boolean}
                            httpOnly: {type: boolean}
                            sameSite: {type: string}
                            maxAge: {type: integer}
                            path: {type: string}
                            domain: {type: string}
                        learn:
                          type: object
                          properties:
                            header: {type: string}
                            query: {type: string}
                            cookie: {type: string}
                            clientIP: {type: boolean}
                            ttl: {x-kubernetes-int-or-string: true}
                            maxEntries: {type: integer}
                    strategy: {type: string}
                    passHostHeader: {type: boolean}
                    responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                    serversTransport: {type: string}
                    healthCheck:
                      type: object
                      properties:
                        scheme: {type: string}
                        mode: {type: string}
                        path: {type: string}
                        method: {type: string}
                        status: {type: integer}
                        port: {type: integer}
                        interval: {x-kubernetes-int-or-string: true}
                        unhealthyInterval: {x-kubernetes-int-or-string: true}
                        timeout: {x-kubernetes-int-or-string: true}
                        rise: {type: integer}
                        fall: {type: integer}
                        hostname: {type: string}
                        followRedirects: {type: boolean}
                        headers: {type: object, additionalProperties: {type: string}}
                    passiveHealthCheck:
                      type: object
                      properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                    concurrency:
                      type: object
                      properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                    slowStart: {x-kubernetes-int-or-string: true}
                    kind: {type: string, enum: [Service, TraefikService, AIService]}
                    middlewares: {type: array, items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}}
                    port: {x-kubernetes-int-or-string: true}
                    scheme: {type: string}
                    weight: {type: integer}
                    nativeLB: {type: boolean}
                    nodePortLB: {type: boolean}
                    mirrors:
                      type: array
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string}
                          namespace: {type: string}
                          sticky:
                            type: object
                            properties:
                              cookie:
                                type: object
                                properties:
                                  name: {type: string}
                                  secure: {type: boolean}
                                  httpOnly: {type: boolean}
                                  sameSite: {type: string}
                                  maxAge: {type: integer}
                                  path: {type: string}
                                  domain: {type: string}
                              learn:
                                type: object
                                properties:
                                  header: {type: string}
                                  query: {type: string}
                                  cookie: {type: string}
                                  clientIP: {type: boolean}
                                  ttl: {x-kubernetes-int-or-string: true}
                                  maxEntries: {type: integer}
                          strategy: {type: string}
                          passHostHeader: {type: boolean}
                          responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                          serversTransport: {type: string}
                          healthCheck:
                            type: object
                            properties:
                              scheme: {type: string}
                              mode: {type: string}
                              path: {type: string}
                              method: {type: string}
                              status: {type: integer}
                              port: {type: integer}
                              interval: {x-kubernetes-int-or-string: true}
                              unhealthyInterval: {x-kubernetes-int-or-string: true}
                              timeout: {x-kubernetes-int-or-string: true}
                              rise: {type: integer}
                              fall: {type: integer}
                              hostname: {type: string}
                              followRedirects: {type: boolean}
                              headers: {type: object, additionalProperties: {type: string}}
                          passiveHealthCheck:
                            type: object
                            properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                          concurrency:
                            type: object
                            properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                          slowStart: {x-kubernetes-int-or-string: true}
                          kind: {type: string, enum: [Service, TraefikService, AIService]}
                          middlewares:
                            type: array
                            items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                          port: {x-kubernetes-int-or-string: true}
                          scheme: {type: string}
                          weight: {type: integer}
                          nativeLB: {type: boolean}
                          nodePortLB: {type: boolean}
                          percent: {type: integer}
                    mirrorBody: {type: boolean}
                    maxBodySize: {type: integer}
                failover:
                  type: object
                  properties:
                    service:
                      type: object
                      required: [name]
                      properties:
                        name: {type: string}
                        namespace: {type: string}
                        sticky:
                          type: object
                          properties:
                            cookie:
                              type: object
                              properties:
                                name: {type: string}
                                secure: {type: boolean}
                                httpOnly: {type: boolean}
                                sameSite: {type: string}
                                maxAge: {type: integer}
                                path: {type: string}
                                domain: {type: string}
                            learn:
                              type: object
                              properties:
                                header: {type: string}
                                query: {type: string}
                                cookie: {type: string}
                                clientIP: {type: boolean}
                                ttl: {x-kubernetes-int-or-string: true}
                                maxEntries: {type: integer}
                        strategy: {type: string}
                        passHostHeader: {type: boolean}
                        responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                        serversTransport: {type: string}
                        healthCheck:
                          type: object
                          properties:
                            scheme: {type: string}
                            mode: {type: string}
                            path: {type: string}
                            method: {type: string}
                            status: {type: integer}
                            port: {type: integer}
                            interval: {x-kubernetes-int-or-string: true}
                            unhealthyInterval: {x-kubernetes-int-or-string: true}
                            timeout: {x-kubernetes-int-or-string: true}
                            rise: {type: integer}
                            fall: {type: integer}
                            hostname: {type: string}
                            followRedirects: {type: boolean}
                            headers: {type: object, additionalProperties: {type: string}}
                        passiveHealthCheck:
                          type: object
                          properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                        concurrency:
                          type: object
                          properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                        slowStart: {x-kubernetes-int-or-string: true}
                        kind: {type: string, enum: [Service, TraefikService, AIService]}
                        middlewares:
                          type: array
                          items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                        port: {x-kubernetes-int-or-string: true}
                        scheme: {type: string}
                        weight: {type: integer}
                        nativeLB: {type: boolean}
                        nodePortLB: {type: boolean}
                    fallback:
                      type: object
                      required: [name]
                      properties:
                        name: {type: string}
                        namespace: {type: string}
                        sticky:
                          type: object
                          properties:
                            cookie:
                              type: object
                              properties:
                                name: {type: string}
                                secure: {type: boolean}
                                httpOnly: {type: boolean}
                                sameSite: {type: string}
                                maxAge: {type: integer}
                                path: {type: string}
                                domain: {type: string}
                            learn:
                              type: object
                              properties:
                                header: {type: string}
                                query: {type: string}
                                cookie: {type: string}
                                clientIP: {type: boolean}
                                ttl: {x-kubernetes-int-or-string: true}
                                maxEntries: {type: integer}
                        strategy: {type: string}
                        passHostHeader: {type: boolean}
                        responseForwarding: {type: object, properties: {flushInterval: {x-kubernetes-int-or-string: true}}}
                        serversTransport: {type: string}
                        healthCheck:
                          type: object
                          properties:
                            scheme: {type: string}
                            mode: {type: string}
                            path: {type: string}
                            method: {type: string}
                            status: {type: integer}
                            port: {type: integer}
                            interval: {x-kubernetes-int-or-string: true}
                            unhealthyInterval: {x-kubernetes-int-or-string: true}
                            timeout: {x-kubernetes-int-or-string: true}
                            rise: {type: integer}
                            fall: {type: integer}
                            hostname: {type: string}
                            followRedirects: {type: boolean}
                            headers: {type: object, additionalProperties: {type: string}}
                        passiveHealthCheck:
                          type: object
                          properties: {failureWindow: {x-kubernetes-int-or-string: true}, maxFailedAttempts: {type: integer}}
                        concurrency:
                          type: object
                          properties: {maxPerServer: {type: integer}, queueSize: {type: integer}, queueTimeout: {x-kubernetes-int-or-string: true}}
                        slowStart: {x-kubernetes-int-or-string: true}
                        kind: {type: string, enum: [Service, TraefikService, AIService]}
                        middlewares:
                          type: array
                          items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                        port: {x-kubernetes-int-or-string: true}
                        scheme: {type: string}
                        weight: {type: integer}
                        nativeLB: {type: boolean}
                        nodePortLB: {type: boolean}
                    errors: {type: object, properties: {status: {type: array, items: {type: string}}, maxRequestBodyBytes: {type: integer}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tlsoptions.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: TLSOption, listKind: TLSOptionList, singular: tlsoption, plural: tlsoptions}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: TLS settings for client connections.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                minVersion: {type: string}
                maxVersion: {type: string}
                cipherSuites: {type: array, items: {type: string}}
                curvePreferences: {type: array, items: {type: string}}
                clientAuth:
                  type: object
                  properties:
                    crlFiles: {type: array, items: {type: string}}
                    clientAuthType: {type: string}
                    secretNames: {type: array, items: {type: string}}
                sniStrict: {type: boolean}
                alpnProtocols: {type: array, items: {type: string}}
                disableSessionTickets: {type: boolean}
                preferServerCipherSuites: {type: boolean}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tlsstores.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: TLSStore, listKind: TLSStoreList, singular: tlsstore, plural: tlsstores}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Certificates, and the default certificate.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                defaultCertificate: {type: object, required: [secretName], properties: {secretName: {type: string}}}
                defaultGeneratedCert:
                  type: object
                  properties:
                    resolver: {type: string}
                    domain: {type: object, properties: {main: {type: string}, sans: {type: array, items: {type: string}}}}
                certificates: {type: array, items: {type: object, required: [secretName], properties: {secretName: {type: string}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serverstransports.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: ServersTransport, listKind: ServersTransportList, singular: serverstransport, plural: serverstransports}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Settings for HTTP upstream connections.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                serverName: {type: string}
                insecureSkipVerify: {type: boolean}
                rootCAs: {type: array, items: {type: object, properties: {secret: {type: string}, configMap: {type: string}}}}
                spiffe: {type: object, properties: {ids: {type: array, items: {type: string}}, trustDomain: {type: string}}}
                cipherSuites: {type: array, items: {type: string}}
                minVersion: {type: string}
                maxVersion: {type: string}
                maxIdleConnsPerHost: {type: integer}
                forwardingTimeouts:
                  type: object
                  properties:
                    dialTimeout: {x-kubernetes-int-or-string: true}
                    responseHeaderTimeout: {x-kubernetes-int-or-string: true}
                    idleConnTimeout: {x-kubernetes-int-or-string: true}
                    readTimeout: {x-kubernetes-int-or-string: true}
                    writeTimeout: {x-kubernetes-int-or-string: true}
                    readIdleTimeout: {x-kubernetes-int-or-string: true}
                    pingTimeout: {x-kubernetes-int-or-string: true}
                disableHTTP2: {type: boolean}
                peerCertURI: {type: string}
                peerCertSANs: {type: array, items: {type: object, properties: {type: {type: string}, value: {type: string}}}}
                rootCAsSecrets: {type: array, items: {type: string}}
                certificatesSecrets: {type: array, items: {type: string}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serverstransporttcps.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: ServersTransportTCP, listKind: ServersTransportTCPList, singular: serverstransporttcp, plural: serverstransporttcps}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Settings for TCP upstream connections.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                dialTimeout: {x-kubernetes-int-or-string: true}
                dialKeepAlive: {x-kubernetes-int-or-string: true}
                terminationDelay: {x-kubernetes-int-or-string: true}
                proxyProtocol: {type: object, properties: {version: {type: integer}}}
                tls:
                  type: object
                  properties:
                    serverName: {type: string}
                    insecureSkipVerify: {type: boolean}
                    rootCAs: {type: array, items: {type: object, properties: {secret: {type: string}, configMap: {type: string}}}}
                    spiffe: {type: object, properties: {ids: {type: array, items: {type: string}}, trustDomain: {type: string}}}
                    peerCertURI: {type: string}
                    peerCertSANs: {type: array, items: {type: object, properties: {type: {type: string}, value: {type: string}}}}
                    rootCAsSecrets: {type: array, items: {type: string}}
                    certificatesSecrets: {type: array, items: {type: string}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: aiservices.traefik.io
spec:
  group: traefik.io
  scope: Namespaced
  names: {kind: AIService, listKind: AIServiceList, singular: aiservice, plural: aiservices}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          description: Models of AI providers behind one API.
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [targets]
              properties:
                targets:
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      model: {type: string}
                      provider: {type: string}
                      providerModel: {type: string}
                      baseModel: {type: string}
                      region: {type: string}
                      project: {type: string}
                      baseUrl: {type: string}
                      token: {type: string}
                      egressProxy: {type: boolean}
                      parameters:
                        type: object
                        properties:
                          drop: {type: array, items: {type: string}}
                          set: {type: object, x-kubernetes-preserve-unknown-fields: true}
                          max: {type: object, additionalProperties: {type: number}}
                      headers: {type: object, additionalProperties: {type: string}}
                      weight: {type: integer}
                      price:
                        type: object
                        properties:
                          input: {type: number}
                          output: {type: number}
                          cachedInput: {type: number}
                          cacheWrite: {type: number}
                          cacheWriteLong: {type: number}
                          search: {type: number}
                          units: {type: object, additionalProperties: {type: number}}
                          tiers: {type: object, additionalProperties: {type: number}}
                          longPrompt: {type: object, properties: {above: {type: integer}, inputFactor: {type: number}, outputFactor: {type: number}}}
                      nativeFormats: {type: array, items: {type: string}}
                      streamUsage: {type: boolean}
                retries: {type: integer}
                fallbackOn: {type: array, items: {type: string}}
                cooldown: {x-kubernetes-int-or-string: true}
                timeout: {x-kubernetes-int-or-string: true}
                idleTimeout: {x-kubernetes-int-or-string: true}
                keepAlive: {x-kubernetes-int-or-string: true}
                models:
                  type: object
                  additionalProperties:
                    type: object
                    properties:
                      reasoning: {type: string}
                      efforts: {type: array, items: {type: string}}
                      sampling: {type: string}
                      maxOutputTokens: {type: integer}
                      maxCompletionTokens: {type: boolean}
                      chatTools: {type: string}
                      shortCallIds: {type: boolean}
                      reasoningContent: {type: boolean}
                      lateSystemMessages: {type: boolean}
                      cacheMarkers: {type: boolean}
                      promptCaching: {type: boolean}
                      price:
                        type: object
                        properties:
                          input: {type: number}
                          output: {type: number}
                          cachedInput: {type: number}
                          cacheWrite: {type: number}
                          cacheWriteLong: {type: number}
                          search: {type: number}
                          units: {type: object, additionalProperties: {type: number}}
                          tiers: {type: object, additionalProperties: {type: number}}
                          longPrompt: {type: object, properties: {above: {type: integer}, inputFactor: {type: number}, outputFactor: {type: number}}}
                serversTransport: {type: string}
                allowListing: {type: boolean}
                strictIds: {type: boolean}
                sharedIds: {type: array, items: {type: string}}
                idSecrets: {type: array, items: {type: string}}
