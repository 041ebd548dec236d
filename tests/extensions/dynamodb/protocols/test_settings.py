"""A table's settings read back as Terraform's AWS provider has written them."""

import pytest

from tests.extensions.aws.protocols.aws_examples import index, table
from tests.extensions.aws.protocols.aws_world import Endpoint, definitions

SHOP = {"TableName": "shop"}


@pytest.fixture
async def db():
    endpoint = Endpoint()
    encryption = {"SSESpecification": {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": "1234"}}
    await endpoint.call("CreateTable", **table("shop", {}, BillingMode="PAY_PER_REQUEST", **encryption))
    yield endpoint
    await endpoint.close()


async def test_encryption_and_recovery_are_stored_until_they_are_turned_off(db):
    async def recovery():
        response = await db.call("DescribeContinuousBackups", **SHOP)
        assert response["ContinuousBackupsDescription"]["ContinuousBackupsStatus"] == "ENABLED"
        return response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]

    specification = {"PointInTimeRecoveryEnabled": True, "RecoveryPeriodInDays": 7}
    await db.call("UpdateContinuousBackups", **SHOP, PointInTimeRecoverySpecification=specification)
    assert (await recovery()).items() >= {"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": 7}.items()
    description = (await db.call("DescribeTable", **SHOP))["Table"]
    assert description["SSEDescription"]["KMSMasterKeyArn"].endswith(":key/1234") and "Recovery" not in description

    updated = await db.call("UpdateTable", **SHOP, SSESpecification={"Enabled": False})
    assert "SSEDescription" not in updated["TableDescription"]
    specification = {"PointInTimeRecoveryEnabled": False}
    await db.call("UpdateContinuousBackups", **SHOP, PointInTimeRecoverySpecification=specification)
    assert await recovery() == {"PointInTimeRecoveryStatus": "DISABLED"}


async def test_an_update_may_define_the_attributes_of_an_index_that_is_created_next(db):
    attributes = definitions("p", "c", "brand", "colour", "weight")
    for name, defined_count in (("colour", 4), ("weight", 5)):
        updates = [{"Create": index(f"by-{name}", name)}]
        response = await db.call(
            "UpdateTable", **SHOP, AttributeDefinitions=attributes, GlobalSecondaryIndexUpdates=updates
        )
        assert response["TableDescription"]["AttributeDefinitions"] == attributes[:defined_count]
