"""Object stores on loopback for the archive and backups: real ones, stand-ins, and their faults.

`object_store`    SeaweedFS, the S3 server of most tests
`minio`           MinIO, with TLS from a private CA
`azurite`         Microsoft's emulator of Azure Storage
`gcs_stand_in`    a stand-in for Google Cloud Storage
`counting_store`  a stand-in for S3 that counts requests, and can serve millions of computed objects
`s3_proxy`        a proxy that records requests and injects faults
`s3_admin`        the requests of a bucket's administrator: versioning and Object Lock
`cold_storage`    a fixture that puts objects of any bucket into cold storage
"""
