# Generated from qkms/v1/common.proto by scripts/generate_stubs.py. DO NOT EDIT!
"""Generated protocol buffer code."""
from google.protobuf import descriptor_pool as _descriptor_pool
from google.protobuf.internal import builder as _builder
from google.protobuf import duration_pb2 as _duration_pb2

DESCRIPTOR = _descriptor_pool.Default().AddSerializedFile(b'\n\x14qkms/v1/common.proto\x12\x07qkms.v1\x1a\x1egoogle/protobuf/duration.proto"\x9a\x01\n\x0bConsistency\x12/\n\x05level\x18\x01 \x01(\x0e2\x19.qkms.v1.ConsistencyLevelR\x05level\x12\x1a\n\x08revision\x18\x02 \x01(\x04R\x08revision\x12>\n\rmax_staleness\x18\x03 \x01(\x0b2\x19.google.protobuf.DurationR\x0cmaxStaleness"\xef\x02\n\x0eResponseHeader\x12\x1a\n\x08revision\x18\x01 \x01(\x04R\x08revision\x12\x12\n\x04term\x18\x02 \x01(\x04R\x04term\x12!\n\x0cleader_known\x18\x03 \x01(\x08R\x0bleaderKnown\x127\n\tstaleness\x18\x04 \x01(\x0b2\x19.google.protobuf.DurationR\tstaleness\x12;\n\x0bconsistency\x18\x05 \x01(\x0e2\x19.qkms.v1.ConsistencyLevelR\x0bconsistency\x12\x17\n\x07node_id\x18\x06 \x01(\tR\x06nodeId\x12\x1b\n\tleader_id\x18\x07 \x01(\tR\x08leaderId\x12\x18\n\x07history\x18\x08 \x01(\x04R\x07history\x12%\n\x0eendpoints_hash\x18\t \x01(\x07R\rendpointsHash\x12\x1d\n\nroles_hash\x18\n \x01(\x07R\trolesHash*p\n\x10ConsistencyLevel\x12!\n\x1dCONSISTENCY_LEVEL_UNSPECIFIED\x10\x00\x12\x10\n\x0cLINEARIZABLE\x10\x01\x12\x0c\n\x08AT_LEAST\x10\x02\x12\x0b\n\x07BOUNDED\x10\x03\x12\x0c\n\x08STALE_OK\x10\x04*Z\n\x05Grade\x12\x15\n\x11GRADE_UNSPECIFIED\x10\x00\x12\x07\n\x03PQC\x10\x01\x12\x07\n\x03QKD\x10\x02\x12\x0b\n\x07QKD_PQC\x10\x03\x12\x0c\n\x08IMPORTED\x10\x04\x12\r\n\tCLASSICAL\x10\x05BE\n\x07qkms.v1B\x0bCommonProtoP\x01Z\x1bqkms.invalid/qkms/v1;qkmsv1\xa2\x02\x03QKM\xaa\x02\x07Qkms.V1b\x06proto3')

_builder.BuildMessageAndEnumDescriptors(DESCRIPTOR, globals())
_builder.BuildTopDescriptorsAndMessages(DESCRIPTOR, 'qkms.v1.common_pb2', globals())
